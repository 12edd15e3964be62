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

fn variable_file(text: &str) -> VariableFile {
    let (name, text) = ("a.vars".to_owned(), text.to_owned());
    VariableFile { name, text }
}

fn web(count: &str) -> Result<Value, InvalidJob> {
    let variables = JobFileVariables {
        files: vec![variable_file("count = 1\nports = { db = \"5432\" }")],
        flags: [("count".to_owned(), count.to_owned())].into(),
        ..JobFileVariables::default()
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
        (
            "job \"${var.name}\" {}",
            "line 1, column 5: the label of a block cannot",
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
    [1234567890123456789 + 1, 123456789012345678901 * 10, -123456789012345678901] => [1234567890123456790,1234567890123456789010,-123456789012345678901]
    [1e21, 0.1 + 0.2, 1.50, 007, 1e-7, 0.12345678901234567890123] => [1000000000000000000000,0.3,1.5,7,0.0000001,0.12345678901234567890123]
    [12345678901234567891 % 10, max(12345678901234567891, 1), floor(-1.5), ceil(1.5), abs(-2)] => [1,12345678901234567891,-2,2,2]
    [format("%d", 12345678901234567890123), parseint("ffffffffffffffffff", 16)] => ["12345678901234567890123",4722366482869645213695]
    [12345678901234567891 > 12345678901234567890, -2 < -1.5, 10 > 9.5, "a \n ${~ 1 ~} \n b"] => [true,true,true,"a1b"]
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

/// The expected texts are those that `nomad job run -output` prints.
#[test]
fn a_heredoc_loses_the_margin_that_it_loses_in_nomad() {
    for (written, expected) in [
        ("server:\n  port: ${1}\n  host: a\n", "server:\n  port: 1\n  host: a\n"),
        ("  if ${1}\n    start\ndone\n", "  if 1\n    start\ndone\n"),
        ("    a\n${1} b\n", "    a\n1 b\n"),
        ("    [main]\n  \n    a = ${1}\n", "[main]\n  \na = 1\n"),
        (
            "    a $${x} $$y %%{z}\n    %{ if true }\n   b\n    %{ endif }\n",
            " a ${x} $$y %{z}\n \nb\n \n",
        ),
        (
            "    a\n    %{ for v in [1, 2] ~}\n      b ${v}\n    %{ endfor ~}\n    c\n",
            "a\n      b 1\n      b 2\n    c\n",
        ),
        (
            "    a\n    %{~ for v in [1, 2] ~}\n      b ${v}\n    %{~ endfor ~}\n    c\n",
            "    a\n      b 1\n      b 2\n    c\n",
        ),
        ("    a ${~ 1 ~} \n     b\n\t c\n", "  a1     b\nc\n"),
    ] {
        let text = computed(&format!("<<-END\n{written}  END")).unwrap();
        assert_eq!(serde_json::from_str::<String>(&text).unwrap(), expected, "{written}");
    }
}

#[test]
fn a_calculation_that_would_lose_whole_digits_is_refused() {
    for expression in [
        "12345678901234567891 / 7",
        "1e30 * 1e30",
        "format(\"%f\", 12345678901234567891)",
    ] {
        assert!(
            computed(expression).unwrap_err().problems[0].contains("too many digits"),
            "{expression}"
        );
    }
}

#[test]
fn flags_win_over_files_and_files_over_the_environment() {
    let text = "variables {\n a = 0\n b = 0\n c = 0\n d = 0\n}\njob \"j\" {\n name = \"${var.a} ${var.b} ${var.c} ${var.d}\"\n}";
    let variables = JobFileVariables {
        environment: ["a", "b", "c", "d", "other"]
            .map(|name| (name.to_owned(), "1".to_owned()))
            .into(),
        files: vec![
            variable_file("b = 2\nc = 2\nd = 2"),
            variable_file(r#"{"c": 3, "d": 3}"#),
        ],
        flags: [("d".to_owned(), "1234567890123456789".to_owned())].into(),
        folders: None,
    };
    assert_eq!(
        parse_job_file(text, &variables).unwrap()["Name"],
        "1 2 3 1234567890123456789"
    );
}

#[test]
fn files_are_read_from_the_first_folder_that_has_them() {
    let top = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(top.path().join("job/conf")).unwrap();
    for (path, text) in [
        ("a", "outer"),
        ("job/a", "inner"),
        ("job/conf/b.yml", "${b}"),
        ("job/conf/c.txt", ""),
    ] {
        std::fs::write(top.path().join(path), text).unwrap();
    }
    let variables = JobFileVariables {
        folders: Some(JobFileFolders {
            bases: vec![top.path().to_owned(), top.path().join("job")],
            home: Some(top.path().join("job").display().to_string()),
        }),
        ..JobFileVariables::default()
    };
    let name = |expression: &str| {
        let job = parse_job_file(
            &format!("job \"j\" {{\n name = jsonencode({expression})\n}}"),
            &variables,
        );
        job.map(|job| job["Name"].as_str().unwrap().to_owned())
    };
    let read = r#"[file("a"), file("~/a"), file("conf/b.yml"), filebase64("a"), fileexists("none")]"#;
    assert_eq!(name(read).unwrap(), r#"["outer","inner","${b}","b3V0ZXI=",false]"#);
    let listed = r#"[fileset("job", "**/{a,*.yml}"), [for name, _ in fileset("conf", "?.t*") : name]]"#;
    assert_eq!(name(listed).unwrap(), r#"[["a","conf/b.yml"],["c.txt"]]"#);
    assert!(name(r#"file("/dev/zero")"#).unwrap_err().problems[0].contains("not a regular file"));
}

#[test]
fn settings_without_an_effect_are_named() {
    let text = "job \"j\" {\n vault_token = \"s\"\n group \"g\" {\n network { mbits = 10 }\n task \"t\" {\n driver = \"docker\"
 config { image = \"i\" }\n template {\n data = \"a\"\n destination = \"a\"\n vault_grace = \"1s\"\n }\n }\n }\n}";
    let warnings = admit_job(read(text).unwrap(), TARGET).unwrap().warnings;
    let expected = [
        "vault_token has no effect",
        "Group \"g\": mbits of a network has no effect",
        "Task \"t\": vault_grace has no effect",
    ];
    assert_eq!(warnings, expected);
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
