use serde_json::json;

use super::*;
use crate::admission::tests::TARGET;
use crate::admit_job;

fn read(text: &str) -> Result<Value, InvalidJob> {
    parse_job_file(text, &JobFileVariables::default())
}

fn computed(expression: &str) -> Result<String, InvalidJob> {
    let job = read(&format!(
        "job \"j\" {{\n meta {{\n x = jsonencode({expression}\n)\n }}\n}}"
    ))?;
    Ok(job["Meta"]["x"].as_str().unwrap().to_owned())
}

const WEB: &str = r#"
variable "ports" {
  type    = map(number)
  default = { http = 80 }
}
variable "count" {
  type = number
  validation {
    condition     = var.count < 5
    error_message = "Too many."
  }
}
locals {
  image = "web:${local.tag}"
  tag   = "v${var.count}"
}
job "web" {
  constraint {
    attribute = attr.kernel.version
    version   = ">= 4"
  }
  group "g" {
    count = var.count
    network {
      port "admin" { static = 8081 }
      dynamic "port" {
        for_each = var.ports
        labels   = [port.key]
        content { to = port.value }
      }
    }
    task "t" {
      driver       = "docker"
      kill_timeout = "1m30s"
      config {
        image = local.image
        args  = ["${NOMAD_PORT_http}", "$${HOME}", "${meta.rack}"]
        labels { a = "b" }
      }
      template {
        destination = "local/ports"
        data        = <<-END
          ports:
            - ${var.count}
        END
      }
    }
  }
}
"#;

fn web(count: &str) -> Result<Value, InvalidJob> {
    let variables = JobFileVariables {
        file: "count = 1\nports = { db = \"5432\" }".to_owned(),
        flags: [("count".to_owned(), count.to_owned())].into(),
    };
    parse_job_file(&format!("\u{feff}{}", WEB.replace('\n', "\r\n")), &variables)
}

#[test]
fn a_file_with_variables_locals_and_dynamic_blocks_becomes_a_job() {
    let job = admit_job(web("3").unwrap(), TARGET).unwrap().job;
    let (group, constraint) = (&job.task_groups[0], &job.constraints[0]);
    let (network, task) = (&group.networks[0], &group.tasks[0]);
    assert_eq!(
        (constraint.l_target.as_str(), constraint.operand.as_str()),
        ("${attr.kernel.version}", "version")
    );
    assert_eq!(
        (
            group.count,
            network.reserved_ports[0].value,
            network.dynamic_ports[0].to
        ),
        (3, 8081, 5432)
    );
    assert_eq!(
        Value::Object(task.config.clone()),
        json!({"image": "web:v3", "args": ["${NOMAD_PORT_http}", "${HOME}", "${meta.rack}"], "labels": [{"a": "b"}]}),
    );
    assert_eq!(
        (task.kill_timeout, task.templates[0].embedded_tmpl.as_str()),
        (90_000_000_000, "ports:\n  - 3\n")
    );
}

#[test]
fn a_mistake_is_reported_with_its_line() {
    assert_eq!(
        web("7").unwrap_err().problems,
        ["line 8: Invalid value for variable: Too many."]
    );
    for (text, expected) in [
        ("job \"j\" {\n\n  typ = 1\n}", "line 3: Unsupported argument"),
        ("job \"j\" {\n  type = var.x\n}", "line 2: Unsupported attribute: var.x"),
        ("job \"j\" {\n  type = \n}", "line 2, column"),
        (
            "job \"j\" {\n update {}\n update {}\n}",
            "line 3: Duplicate update block",
        ),
        (
            "job \"j\" {\n update { stagger = \"1d\" }\n}",
            "line 2: stagger: \"1d\" is not a duration",
        ),
        (
            "job \"j\" {\n type = file(\"x\")\n}",
            "line 2: Call to function \"file\" failed: filesystem",
        ),
        ("variable \"v\" {}\njob \"j\" {}", "line 1: Unset variable"),
        (
            "locals {\n a = local.a\n}\njob \"j\" {}",
            "line 2: local.a refers to itself",
        ),
        ("", "Missing job block"),
    ] {
        let problem = read(text).unwrap_err().problems.remove(0);
        assert!(problem.starts_with(expected), "{problem}");
    }
}

/// Expressions, with the JSON that the `nomad` command computes for them.
const EXPRESSIONS: &str = r#"[1 + 2 * 3, 7 / 2, -1 < 0 && !false ? "y" : "n", "5" % 3] => [7,3.5,"y",2]
    {for k, v in {b = 1, a = 1} : v => upper(k)...} => {"1":["A","B"]}
    [[{a = 1}, {a = 2}][*].a, [for i, v in ["x", "y"] : i if v != "x"]] => [[1,2],[1]]
    "%{ for v in [1, 2] ~} ${v}%{ if v == 1 },%{ endif } %{~ endfor }" => "1,2"
    [try({a = 1}.b, "none"), can([][0])] => ["none",false]
    format("%03d|%-3s|%.1f|%q|%v|%[1]x%%", 10, "a", 1.26, "b", [1]) => "010|a  |1.3|\"b\"|[1]|a%"
    formatlist("%s=%d", ["a", "b"], 1) => ["a=1","b=1"]
    [join("-", split(",", "a,b")), substr("hello", -3, 2), title("a b-c"), indent(1, "a\nb")] => ["a-b","ll","A B-C","a\n b"]
    [regex_replace("ab", "(a)", "$1$1"), replace("aa", "a", "b"), trim("?a!", "!?")] => ["aab","bb","a"]
    [merge({a = 1}, {a = 2}), lookup({a = 1}, "b", 2), zipmap(["k"], [1]), flatten([[1], [[2]]])] => [{"a":2},2,{"k":1},[1,2]]
    [range(1, 6, 2), element(["a", "b"], 3), max([1, 3]...), setproduct([1, 2], ["a"])] => [[1,3,5],"b",3,[[1,"a"],[2,"a"]]]
    [cidrhost("10.1.0.0/16", -2), cidrsubnet("10.1.0.0/16", 8, 2), cidrnetmask("10.0.0.0/12")] => ["10.1.255.254","10.1.2.0/24","255.240.0.0"]
    cidrsubnets("10.1.0.0/16", 8, 4) => ["10.1.0.0/24","10.1.16.0/20"]
    [md5("a"), base64decode(base64encode("a")), urlencode("a b/c")] => ["0cc175b9c0f1b6a831c399e269772661","a","a+b%2Fc"]
    uuidv5("dns", "www.example.com") => "2ed6657d-e927-568b-95e1-2665a8aea6a2"
    [yamlencode({a = [1], b = {c = "d"}}), yamldecode("a: [1]")] => ["\"a\":\n- 1\n\"b\":\n  \"c\": \"d\"\n",{"a":[1]}]
    csvdecode("a,b\n1,\"x,y\"") => [{"a":"1","b":"x,y"}]
    formatdate("EEE, DD MMM YYYY hh:mm ZZZ", timeadd("2030-01-31T23:00:00Z", "90m")) => "Fri, 01 Feb 2030 00:30 UTC""#;

#[test]
fn expressions_have_the_values_that_nomad_computes() {
    for (expression, expected) in EXPRESSIONS.lines().map(|line| line.rsplit_once(" => ").unwrap()) {
        assert_eq!(computed(expression).as_deref(), Ok(expected), "{expression}");
    }
}

#[test]
fn a_heredoc_loses_its_margin_inside_directives_too() {
    let heredoc = "<<-END\n    a\n    %{~ for v in [1, 2] ~}\n      b ${v}\n    %{~ endfor ~}\n    c\n  END";
    assert_eq!(computed(heredoc).unwrap(), r#""a\n  b 1\n  b 2\nc\n""#);
}

#[test]
fn deep_and_growing_files_are_refused() {
    let locals = |step: &dyn Fn(usize) -> String| {
        let steps: String = (0..2_000).map(|at| format!("l{at} = {}\n", step(at + 1))).collect();
        format!("locals {{\n{steps}l2000 = \"x\"\n}}\njob \"j\" {{}}")
    };
    let doubling: String = (0..40)
        .map(|at| format!("l{at} = \"${{local.l{0}}}${{local.l{0}}}\"\n", at + 1))
        .collect();
    for text in [
        "a {\n".repeat(50_000),
        format!("a = {}", "[(\"${".repeat(50_000)),
        locals(&|next| format!("[local.l{next}]")),
        format!("locals {{\n{doubling}l40 = \"x\"\n}}\njob \"j\" {{}}"),
    ] {
        assert!(read(&text).is_err());
    }
    for expression in [
        "try([for a in range(999) : length([for b in range(999) : length(range(999))])], 1)",
        "indent(9999999999, \"a\")",
        "setproduct(range(999), range(999), range(999))",
        "format(\"%99999999999d\", 1)",
    ] {
        assert!(computed(expression).is_err(), "{expression}");
    }
}
