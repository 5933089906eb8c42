use protocol::application::VersionCheck;

use super::*;
use crate::manifest::Project;

const SHOP: &str = r#"app = "shop"
[functions.web]
dir = "web"
domains = ["shop.example.com"]
authorizer = "guard"
routes = [{ method = "POST", path = "/hook" }]
events = ["order.paid"]
release = ["python3", "migrate.py"]
scaling = { min = 2, max = 5 }
process.command = ["python3", "main.py"]
[functions.report]
schedules = [{ cron = "0 3 * * *" }]
[environments.staging]
space = "staging"
functions.web.domains = ["staging.example.com"]
functions.web.scaling.min = 0
"#;

fn parse(text: &str, environment: Option<&str>) -> Result<Application, Error> {
    match Project::parse(Path::new("/shop"), "f".to_owned(), text, environment)? {
        Project::Application(application) => Ok(*application),
        Project::Function(_) => panic!("{text} is a single function"),
    }
}

/// The last function, by ID.
fn spec(text: &str, environment: Option<&str>, runs: Artifact<'_>) -> FunctionSpec {
    let application = parse(text, environment).unwrap();
    let function = application.functions.last().unwrap();
    function.spec(&Space::default_space(), runs).unwrap()
}

#[test]
fn function_becomes_a_part_of_the_release() {
    let expected = json!({
        "function": {
            "space": "default", "functionId": "web", "type": "container", "provider": {"image": "i", "env": {}}, "metadata": {},
            "eventFormat": "raw", "limits": {"concurrency": 1000}, "scaling": {"min": 2, "max": 5},
        },
        "domains": ["shop.example.com"], "authorizerId": "guard", "check": {"responds": "/"}, "release": ["python3", "migrate.py"],
        "subscriptions": [{"event": "http", "method": "POST", "path": "/hook", "authorizerId": "guard"}, {"event": "order.paid"}],
    });
    assert_eq!(json!(spec(SHOP, None, Artifact::Image("i"))), expected);
    let release = spec(SHOP, None, Artifact::Process("hash")).release;
    assert_eq!(release[3..], ["/shop/web", "python3", "migrate.py"]);
}

#[test]
fn environment_merges_tables_and_replaces_other_values() {
    let web = spec(SHOP, Some("staging"), Artifact::Image("i"));
    assert_eq!(json!(web.domains), json!(["staging.example.com"]));
    assert_eq!(web.function["scaling"], json!({"min": 0, "max": 5}));
    let failure = parse(SHOP, Some("stage")).unwrap_err();
    assert!(
        failure.message.ends_with("the file has staging"),
        "{failure}"
    );
}

#[test]
fn fields_decide_about_check_and_defaults() {
    let of = |fields: &str| {
        let text = format!("app = 'a'\n[functions.f]\n{fields}");
        spec(&text, None, Artifact::Image("i"))
    };
    let responds = || Some(VersionCheck::Responds("/".to_owned()));
    let invoke = |payload: Value| Some(VersionCheck::Invoke(payload));
    for (fields, expected) in [
        ("", Some(VersionCheck::Starts)),
        ("events = ['paid']", Some(VersionCheck::Starts)),
        ("trial = true", invoke(Value::Null)),
        ("payload = 7", invoke(json!(7))),
        ("eventFormat = 'raw'", responds()),
        ("eventFormat = 'raw'\npayload = 7", invoke(json!(7))),
        ("domains = ['a.example']\npayload = 7", responds()),
        ("health = '/h'", Some(VersionCheck::Health("/h".to_owned()))),
        ("trial = false", None),
    ] {
        assert_eq!(of(fields).check, expected, "{fields}");
    }
    for (fields, expected) in [
        ("", Some(VersionCheck::Starts)),
        ("eventFormat = 'raw'", Some(VersionCheck::Starts)),
        (
            "contract = 'stdio'\nhealth = '/h'",
            Some(VersionCheck::Starts),
        ),
        ("health = '/h'", Some(VersionCheck::Health("/h".to_owned()))),
        ("trial = true", invoke(Value::Null)),
        ("payload = 7", invoke(json!(7))),
        ("payload = 7\ntrial = false", None),
        ("events = ['a.b']", Some(VersionCheck::Starts)),
        ("domains = ['a.example']", responds()),
    ] {
        let job = format!("schedules = [{{ every = '1h' }}]\n{fields}");
        assert_eq!(of(&job).check, expected, "{job}");
    }
    let lambda = of("domains = ['a.example']\ncontract = 'lambda'").function;
    assert_eq!(lambda["eventFormat"], "apigateway-v2");
    assert!(!lambda.contains_key("limits"));
    let own = of("domains = ['a.example']\nlimits.concurrency = 4").function;
    assert_eq!(own["limits"]["concurrency"], 4);
}

#[test]
fn mistakes_name_line_and_field() {
    #[rustfmt::skip]
    let cases = [
        ("app =", "ap =", "f:1: ap: unknown field; the nearest is \"app\""),
        ("dir =", "dri =", "f:3: functions.web.dri: unknown field; the nearest is \"dir\""),
        ("dir =", "functionId =", "f:3: functions.web.functionId is set"),
        ("\"shop.example", "\"https://example", "f:4: functions.web.domains[0]: a domain must contain neither"),
        ("\"POST\"", "\"SEND\"", "f:6: functions.web.routes[0].method is \"SEND\", expected GET"),
        ("order.paid", "order paid", "f:7: functions.web.events[0] is \"order paid\", expected"),
        ("max = 5", "mxa = 5", "f:9: functions.web.scaling.mxa: unknown field; the nearest is \"max\""),
        ("dir = \"web\"", "secrets = [{ name = 'a', evn = 'A' }]", "f:3: functions.web.secrets[0].evn: unknown field; the nearest"),
        ("0 3 *", "61 3 *", "f:12: functions.report.schedules[0].cron is \"61 3"),
        ("cron =", "corn =", "f:12: functions.report.schedules[0].corn: unknown field; the nearest is \"cron\""),
        ("space = \"staging\"", "space = 'a'", "f:14: environments.staging.space: a space name must have at least"),
        ("web.domains", "web.domain", "f:15: environments.staging.functions.web.domain: unknown field"),
        ("min = 0", "min = 9", "f:16: environments.staging.functions.web.scaling.min is 9, expected at most scaling.max, which is 5"),
        ("min = 0", "max = 1", "f:9: functions.web.scaling.min is 2, expected at most scaling.max, which is 1 (in the environment staging)"),
    ];
    for (from, to, expected) in cases {
        let text = SHOP.replace(from, to).replace('\n', "\r\n");
        let failure = parse(&text, None).unwrap_err();
        assert!(failure.message.starts_with(expected), "{to}: {failure}");
    }
}

#[test]
fn misspelled_function_of_an_environment_gets_the_nearest_id() {
    let dir = std::env::temp_dir();
    let is_suggested = |line: &str| {
        let text =
            format!("app = 'a'\nfunctions.web.process.command = ['x']\n[environments.e]\n{line}");
        let failure = match Project::parse(&dir, "f".to_owned(), &text, Some("e")) {
            Ok(Project::Application(it)) => it.check_buildable(true).unwrap_err(),
            Ok(Project::Function(_)) => panic!("{text} is a single function"),
            Err(failure) => failure,
        };
        let hint = failure.hints.first();
        hint.is_some_and(|hint| hint.ends_with("did you mean \"web\"?"))
    };
    assert!(is_suggested("functions.wbe.env.TITLE = 't'"));
    assert!(is_suggested("functions.wbe.authorizer = 'guard'"));
    assert!(!is_suggested("functions.mailer.env.TITLE = 't'"));
    assert!(!is_suggested("functions.web.authorizer = 'guard'"));
}

#[test]
fn errors_of_the_api_get_line_and_field_of_the_file() {
    let application = parse(SHOP, Some("staging")).unwrap();
    #[rustfmt::skip]
    let cases = [
        ("functions.web.domains: taken", "f:15: environments.staging.functions.web.domains: taken"),
        ("functions.web.authorizerId: none", "f:5: functions.web.authorizer: none"),
        ("functions.web.subscriptions[1]: no", "f:7: functions.web.events[0]: no"),
        ("functions.report.function.provider.secrets: no", "f:11: functions.report.secrets: no"),
        ("a release is being checked", "a release is being checked"),
    ];
    for (message, expected) in cases {
        let field = message.split(':').next().unwrap();
        let located = application.locate(field, message);
        assert!(located.starts_with(expected), "{located}");
    }
}

#[test]
fn example_is_valid() {
    let text = include_str!("../../../../../examples/shop/hearth.toml");
    assert_eq!(parse(text, Some("staging")).unwrap().functions.len(), 4);
    let text = include_str!("../../../../../examples/embeddings/hearth.toml");
    assert_eq!(parse(text, None).unwrap().functions.len(), 3);
}

#[test]
fn release_runs_a_durable_function_only_with_a_payload() {
    let check = |lines: &str| {
        let text = format!("app = 'shop'\n[functions.pay]\ndurable = true\n{lines}");
        let application = parse(&text, None).unwrap();
        application.functions[0].version_check()
    };
    assert_eq!(check(""), Some(VersionCheck::Starts));
    assert_eq!(
        check("domains = ['pay.example.com']"),
        Some(VersionCheck::Starts)
    );
    assert_eq!(check("payload = {}"), Some(VersionCheck::Invoke(json!({}))));
}

#[test]
fn fields_of_servers_and_workers_reach_the_record() {
    let of = |fields: &str, runs: Artifact<'_>| {
        let text = format!("app = 'a'\n[functions.f]\n{fields}");
        Value::Object(spec(&text, None, runs).function)
    };
    let fields = "domains = ['a.example']\naffinity = 'cookie'\nhealth = '/h'\n\
                  limits = { startTimeoutSeconds = 120, stopTimeoutSeconds = 60 }";
    let web = of(fields, Artifact::Image("i"));
    assert_eq!(web["affinity"], "cookie");
    assert_eq!(web["health"], "/h");
    assert_eq!(web["limits"]["startTimeoutSeconds"], 120);
    assert_eq!(web["limits"]["stopTimeoutSeconds"], 60);
    let fields = "worker = true\ncommand = ['celery', 'worker']\nprocess.command = ['./work']";
    let worker = of(fields, Artifact::Image("i"));
    assert_eq!(worker["worker"], true);
    assert_eq!(worker["provider"]["command"], json!(["celery", "worker"]));
    let process = of(fields, Artifact::Process("hash"));
    assert_eq!(process["provider"]["command"][4], "./work");
}

#[test]
fn senseless_fields_of_servers_and_workers_name_their_line() {
    #[rustfmt::skip]
    let cases = [
        ("worker = true\ndomains = ['a.example']", "f:4: functions.f.domains is set, but a worker cannot receive calls"),
        ("worker = true\nevents = ['a.b']", "f:4: functions.f.events is set, but a worker"),
        ("worker = true\nhealth = '/h'", "f:4: functions.f.health is set, but does not apply"),
        ("affinity = 'cookie'", "f:3: functions.f.affinity is set, but sticky sessions"),
        ("affinity = 'ip'", "f:3: functions.f.affinity is \"ip\", expected \"cookie\""),
        ("command = []", "f:3: functions.f.command"),
        ("limits.startTimeoutSeconds = 0", "f:3: functions.f.limits.startTimeoutSeconds is 0"),
        ("limits.stopTimeoutSeconds = 3601", "f:3: functions.f.limits.stopTimeoutSeconds is 3601"),
    ];
    for (fields, expected) in cases {
        let failure = parse(&format!("app = 'a'\n[functions.f]\n{fields}"), None).unwrap_err();
        assert!(failure.message.starts_with(expected), "{fields}: {failure}");
    }
}

#[test]
fn value_of_another_type_is_named_with_what_to_write() {
    #[rustfmt::skip]
    let cases = [
        ("affinity = true", "affinity is true, expected \"cookie\""),
        ("image = 'nginx:1'", "image is \"nginx:1\", expected a table; for a prebuilt image, write image.from = \"nginx:1\""),
        ("image = ['a']", "image is an array, expected a table"),
        ("image.args = ['A=1']", "image.args is an array, expected a table such as"),
        ("image.args.PYTHON = 3.13", "image.args.PYTHON is 3.13, expected a string in quotes"),
        ("image.secrets = ['npm']", "image.secrets[0] is \"npm\", expected a table with name"),
        ("worker = 'true'", "worker is \"true\", expected true or false"),
        ("command = 'echo a: b, expected c'", "command is \"echo a: b, expected c\", expected an array of a program"),
        ("command = ['sleep', 1]", "command[1] is 1, expected a string in quotes"),
        ("health = { path = '/h' }", "health is a table, expected a path"),
        ("basicAuth = 'team:hunter2'", "basicAuth: expected a table with user and secret"),
        ("basicAuth = { user = 'team', password = 'a' }", "basicAuth: password: unknown field"),
        ("jwt.from = 'cookie'", "jwt: from is a string, expected a table"),
        ("env.health = true", "env.health is true, expected a string in quotes"),
        ("limits.startTimeoutSeconds = '2m'", "limits.startTimeoutSeconds is \"2m\", expected a whole number of seconds"),
        ("limits.stopTimeoutSeconds = -1", "limits.stopTimeoutSeconds is -1, expected a whole number of seconds"),
        ("stopTimeoutSeconds = 5", "stopTimeoutSeconds: unknown field; the nearest is \"limits.stopTimeoutSeconds\""),
        ("scaling = { min = 3, max = 2 }", "scaling.min is 3, expected at most scaling.max, which is 2"),
    ];
    for (field, expected) in cases {
        let failure = parse(&format!("app = 'a'\n[functions.f]\n{field}"), None).unwrap_err();
        let expected = format!("f:3: functions.f.{expected}");
        assert!(failure.message.starts_with(&expected), "{field}: {failure}");
    }
}

#[test]
fn pasted_lookalike_character_is_named() {
    for (text, expected) in [("app\u{a0}= 'a'", "no-break"), ("app = “a”", "typographic")] {
        let shown = parse(text, None).unwrap_err().to_string();
        assert!(shown.contains(expected), "{shown}");
    }
}

const DATABASE: &str = "app = 'a'
functions.cache.volumes.cache = { path = '/data', sizeMb = 64 }
[functions.db]
worker = true
port = 5432
needs = ['cache']
volumes.data = { path = '/db', sizeMb = 512 }
[environments.staging]
functions.db.volumes.data.sizeMb = 128
";

#[test]
fn environment_changes_the_size_of_a_volume() {
    let db = spec(DATABASE, Some("staging"), Artifact::Image("i")).function;
    assert_eq!(
        db["volumes"],
        json!({"data": {"path": "/db", "sizeMb": 128}})
    );
    assert_eq!(db["needs"], json!(["cache"]));
    assert_eq!(db["provider"]["port"], 5432);
}

#[test]
fn mistakes_in_volumes_and_needs_name_their_line() {
    #[rustfmt::skip]
    let cases = [
        ("volumes.cache", "volumes.data", "f:7: functions.db.volumes.data is also a volume of function cache"),
        ("port = 5432", "scaling.max = 2", "f:5: functions.db.scaling.max is 2, expected 1"),
        ("['cache']", "'cache'", "f:6: functions.db.needs is \"cache\", expected an array"),
        ("['cache']", "['db']", "f:6: functions.db.needs has \"db\""),
        ("'/db'", "'db'", "f:7: functions.db.volumes.data.path is \"db\", expected an absolute path"),
        ("512", "'1GB'", "f:7: functions.db.volumes.data.sizeMb is \"1GB\", expected a whole number of MiB"),
        ("sizeMb = 512", "sizeMB = 512", "f:7: functions.db.volumes.data.sizeMB: unknown field; the nearest is \"sizeMb\""),
        (", sizeMb = 512", "", "f:7: functions.db.volumes.data: missing field `sizeMb`"),
        ("volumes.data =", "volumes =", "f:7: functions.db.volumes.path is \"/db\", expected a name before it"),
        ("128", "1", "f:9: environments.staging.functions.db.volumes.data.sizeMb is 1"),
    ];
    for (from, to, expected) in cases {
        let failure = parse(&DATABASE.replace(from, to), None).unwrap_err();
        assert!(failure.message.starts_with(expected), "{to}: {failure}");
    }
}
