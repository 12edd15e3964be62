//! The functions by which a template reads its task's environment, variables and services, and those that it may not use.

use std::time::Instant;

use revoada_go_template::GoValue::Bool;
use revoada_go_template::{Evaluated, GoValue, HostName, TemplateHost};

use super::sources::TemplateSources;

/// A function with the numbers of arguments that it takes.
struct TaskFunction {
    name: &'static str,
    least: usize,
    most: usize,
    apply: fn(&TemplateSources<'_>, &[GoValue]) -> Evaluated,
}

const fn source(
    name: &'static str,
    least: usize,
    most: usize,
    apply: fn(&TemplateSources<'_>, &[GoValue]) -> Evaluated,
) -> TaskFunction {
    TaskFunction {
        name,
        least,
        most,
        apply,
    }
}

static FUNCTIONS: &[TaskFunction] = &[
    source("env", 1, 1, |s, a| Ok(s.env(a[0].text()?).unwrap_or("").into())),
    source("envOrDefault", 2, 2, |s, a| {
        Ok(s.env(a[0].text()?).unwrap_or(a[1].text()?).into())
    }),
    source("mustEnv", 1, 1, |s, a| s.required_env(a[0].text()?)),
    source("key", 1, 1, |s, a| s.required_key(a[0].text()?)),
    source("keyExists", 1, 1, |s, a| Ok(Bool(s.key(a[0].text()?)?.is_some()))),
    source("keyOrDefault", 2, 2, |s, a| {
        let found = s.key(a[0].text()?)?.filter(|value| !value.is_empty());
        Ok(found.unwrap_or(a[1].text()?).into())
    }),
    source("nomadVar", 1, 1, |s, a| s.required_variable(a[0].text()?)),
    source("nomadVarExists", 1, 1, |s, a| {
        Ok(Bool(s.variable(a[0].text()?)?.is_some()))
    }),
    source("nomadVarList", 0, 1, |s, a| s.variable_list(a.first(), false)),
    source("nomadVarListSafe", 0, 1, |s, a| s.variable_list(a.first(), true)),
    source("nomadService", 1, 3, |s, a| s.nomad_service(a)),
    source("nomadServices", 0, 1, |s, _| Ok(s.catalog())),
    source("service", 1, 2, |s, a| s.consul_service(a)),
    source("services", 0, 1, |s, _| Ok(s.catalog())),
    source("timestamp", 0, 1, |s, a| s.timestamp(a.first())),
];

fn find(name: &str) -> Option<&'static TaskFunction> {
    FUNCTIONS.iter().find(|function| function.name == name)
}

/// Returns the meaning of a name in the templates of tasks.
pub(super) fn look_up(name: &str) -> Option<HostName> {
    if let Some(&TaskFunction { name, least, most, .. }) = find(name) {
        return Some(HostName::Function { name, least, most });
    }
    Some(HostName::Disabled(match name {
        "file" | "writeToFile" => "templates cannot read or write the node's files; use a variable or an artifact",
        "sockaddr" => {
            "use `env \"attr.unique.network.ip-address\"` for the node's address; set another one in the `meta` of each \
             node, and use `env \"meta.NAME\"`"
        }
        "plugin" => "templates cannot run programs; use a prestart task",
        "executeTemplate" => "use the action `template`",
        "secret" | "secrets" | "pkiCert" => "Vault is not supported; use nomadVar",
        "ls" | "safeLs" | "tree" | "safeTree" => "Consul is not supported; use nomadVar or nomadVarList",
        _ => return None,
    }))
}

impl TemplateHost for TemplateSources<'_> {
    fn call(&self, name: &str, arguments: &[GoValue]) -> Evaluated {
        self.is_read.set(true);
        let function = find(name).ok_or("it is not defined")?;
        (function.apply)(self, arguments)
    }

    fn item_count(&self) -> usize {
        self.assignment.services.len() + self.assignment.variables.len()
    }

    fn deadline(&self) -> Instant {
        self.deadline
    }
}
