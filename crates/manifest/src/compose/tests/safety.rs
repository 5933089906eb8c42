//! A wrong guess must neither lose data, nor leak a secret, nor publish a service.

use std::fmt::Write;

use super::*;

#[test]
fn project_gets_a_space_of_its_own() {
    for (name, space) in [
        ("shop", "shop"),
        ("default", "app-default"),
        ("u-1", "app-u-1"),
        ("x", "app-x"),
    ] {
        let compose =
            format!("name: {name}\nservices:\n  app:\n    image: app\n    env_file: .env\n");
        let (conversion, _) = converted(&compose, &[(".env", "KEY=abc\n")]);
        assert!(
            conversion
                .manifest
                .contains(&format!("space = \"{space}\"")),
            "{name}"
        );
        assert_any(&conversion.secret_commands, &format!("--space {space}"));
    }
}

#[test]
fn writable_directories_become_seeded_volumes() {
    let compose = "services:
  web:
    image: app
    volumes: [./config:/etc/app, ./empty:/empty, ./site:/site:ro, ./app.ini:/app.ini, /var/a/data, /var/b/data]
  reader:
    image: app
    volumes: [./config:/config:ro]
";
    let files = [
        ("config/a.yml", "a: 1"),
        ("empty/.gitkeep", ""),
        ("site/index.html", "hi"),
        ("app.ini", "a=1"),
    ];
    let (conversion, functions) = converted(compose, &files);
    let volume = |path: &str| json!({"path": path, "sizeMb": 2048});
    let seeded =
        |path: &str| json!({"path": path, "sizeMb": 2048, "shared": true, "seed": "config"});
    let expected = json!({"web-app": seeded("/etc/app"), "web-empty": volume("/empty"), "web-data": volume("/var/a/data"), "web-data-2": volume("/var/b/data")});
    assert_eq!(functions["web"]["volumes"], expected);
    assert_eq!(
        functions["web"]["files"],
        json!({"/site": "site", "/app.ini": "app.ini"})
    );
    assert_eq!(
        functions["reader"]["volumes"],
        json!({"web-app": seeded("/config")})
    );
    assert_any(&conversion.notes, "stop Compose before that");
    assert_any(&conversion.notes, "the volumes reserve 8 GiB");
    assert_eq!(conversion.problems.len(), 1, "{:?}", conversion.problems);
    assert_any(&conversion.problems, "volume at /config becomes writable");
}

/// Asserts that the project has exactly these problems, and that each is a comment in the manifest.
#[track_caller]
fn check_problems(compose: &str, expected: &[&str]) {
    let (conversion, _) = converted(compose, &[]);
    let problems = &conversion.problems;
    assert_eq!(problems.len(), expected.len(), "{compose}{problems:?}");
    let comments = conversion.manifest.matches(review::NOT_CONVERTED).count();
    assert_eq!(comments, expected.len(), "{}", conversion.manifest);
    for text in expected {
        assert_any(problems, text);
    }
}

#[test]
fn volume_that_loses_its_data_or_its_protection_is_a_problem() {
    let bind = "{driver_opts: {type: none, o: bind, device: /srv/data}}";
    for (mount, volume, expected) in [
        ("data:/data", "{}", &[][..]),
        ("data:/data", "{external: false}", &[]),
        (
            "data:/data",
            "{driver_opts: {type: tmpfs, device: tmpfs}}",
            &[],
        ),
        ("data:/data", "{external: true}", &["starts empty"]),
        ("data:/data", "{external: {name: old}}", &["starts empty"]),
        ("data:/data", bind, &["starts empty"]),
        ("data:/data:ro", "{}", &["becomes writable"]),
    ] {
        let compose = format!(
            "services:\n  app: {{image: app, volumes: ['{mount}']}}\nvolumes:\n  data: {volume}\n"
        );
        check_problems(&compose, expected);
    }
}

#[test]
fn networks_are_a_problem_only_if_they_isolate_a_service() {
    let separated = "reach each other (web and store)";
    let offline = "reach the internet (store)";
    for (web, store, back, expected) in [
        ("networks: [back]", "networks: [back]", "{}", &[][..]),
        ("network_mode: none", "networks: [back]", "{}", &[]),
        (
            "networks: [front]",
            "networks: [front, back]",
            "{internal: true}",
            &[],
        ),
        ("networks: [front]", "networks: [back]", "{}", &[separated]),
        ("restart: always", "networks: [back]", "{}", &[separated]),
        (
            "networks: [front, back]",
            "networks: [back]",
            "{internal: true}",
            &[offline],
        ),
        (
            "networks: [front]",
            "networks: [back]",
            "{internal: true}",
            &[separated, offline],
        ),
    ] {
        let compose = format!(
            "services:
  web: {{image: app, {web}}}
  api: {{image: app, networks: [default, front, back]}}
  store: {{image: app, {store}}}
networks:
  front:
  back: {back}
"
        );
        check_problems(&compose, expected);
    }
}

#[test]
fn two_hundred_values_of_an_env_file_are_secrets_that_can_be_imported() {
    let mut lines = "WORKERS=4\nUPSTREAM=cache\n".to_owned();
    for number in 0..200 {
        writeln!(lines, "V{number}=Horse-{number}").unwrap();
    }
    let compose =
        "services:\n  app:\n    image: app\n    env_file: .env\n  cache:\n    image: app\n";
    let (conversion, functions) = converted(compose, &[(".env", &lines)]);
    assert!(!conversion.manifest.contains("Horse"));
    assert_eq!(functions["app"]["env"]["WORKERS"], "4");
    assert_eq!(functions["app"]["env"]["UPSTREAM"], "cache");
    let names = conversion
        .secret_commands
        .iter()
        .map(|command| command.matches('V').count());
    assert_eq!(Vec::from_iter(names), [100, 100]);
}

#[test]
fn variable_that_is_a_password_somewhere_is_the_same_secret_everywhere() {
    let compose = "services:
  first:
    image: app
    environment: [\"LOGIN=${WORD:-app}\"]
  second:
    image: app
    environment: {DB_PASSWORD: \"${WORD:-app}\"}
";
    let (_, functions) = converted(compose, &[]);
    assert_eq!(
        functions["first"]["secrets"],
        json!([{"name": "WORD", "env": "LOGIN"}])
    );
    assert_eq!(
        functions["second"]["secrets"],
        json!([{"name": "WORD", "env": "DB_PASSWORD"}])
    );
}

#[test]
fn mounted_file_with_a_password_is_a_secret_at_the_same_path() {
    let compose = "services:\n  app:\n    image: app\n    volumes: [./conf:/etc/app:ro]\n";
    let (conversion, functions) = converted(
        compose,
        &[
            ("conf/db.ini", "password=Horse"),
            ("conf/log.ini", "level=info"),
        ],
    );
    assert_eq!(
        functions["app"]["secrets"],
        json!([{"name": "db.ini", "path": "/etc/app/db.ini"}])
    );
    assert_eq!(
        functions["app"]["files"],
        json!({"/etc/app/log.ini": "conf/log.ini"})
    );
    assert!(conversion.problems.is_empty());
}

#[test]
fn side_service_gets_no_domain() {
    let compose = "services:
  app: {image: app, ports: [\"127.0.0.1:3000:3000\"]}
  ui: {image: adminer, ports: [\"8080:8080\"]}
";
    let (_, functions) = converted(compose, &[]);
    assert_eq!(
        (&functions["app"]["domains"], &functions["ui"]["domains"]),
        (&Value::Null, &Value::Null)
    );
    let (_, functions) = converted(&compose.replace("127.0.0.1:", ""), &[]);
    assert_eq!(
        (&functions["app"]["domains"], &functions["ui"]["domains"]),
        (&json!(["shop.localhost"]), &Value::Null)
    );
}

#[test]
fn label_that_may_protect_a_service_fails_the_conversion() {
    for (labels, is_open) in [
        (
            "traefik.http.routers.a.middlewares=m, traefik.http.middlewares.m.compress=true",
            true,
        ),
        (
            "traefik.http.routers.a.middlewares=m, traefik.http.middlewares.m.basicAuth.usersFile=/u",
            false,
        ),
        ("traefik.http.routers.a.middlewares=sso@file", false),
        ("caddy.basic_auth.ada=hash", false),
    ] {
        let compose = format!(
            "services:\n  app:\n    image: app\n    labels: [traefik.http.routers.a.rule=Host, {labels}]\n"
        );
        let (conversion, functions) = converted(&compose, &[]);
        assert_eq!(conversion.problems.is_empty(), is_open, "{labels}");
        assert_eq!(functions["app"]["domains"].is_array(), is_open, "{labels}");
        assert_eq!(functions["app"]["port"], "image");
    }
}

#[test]
fn route_of_a_platform_becomes_a_domain() {
    for (entry, port) in [
        ("SERVICE_URL_APP_3000", json!(3000)),
        ("SERVICE_FQDN_APP", json!("image")),
        ("VIRTUAL_HOST=a.example", json!("image")),
    ] {
        let (_, functions) = converted(
            &format!("services:\n  app:\n    image: app\n    environment: [{entry}]\n"),
            &[],
        );
        assert_eq!(
            (&functions["app"]["domains"], &functions["app"]["port"]),
            (&json!(["shop.localhost"]), &port),
            "{entry}"
        );
    }
}

#[test]
fn name_that_cannot_be_an_alias_is_a_problem_if_another_service_uses_it() {
    for (host, problems) in [("my.db", 1), ("pg", 0)] {
        let compose = format!(
            "services:\n  db: {{image: db, container_name: my.db, hostname: pg}}\n  app: {{image: app, environment: {{DB_HOST: {host}}}}}\n"
        );
        let (conversion, functions) = converted(&compose, &[]);
        assert_eq!(functions["db"]["aliases"], json!(["pg"]));
        assert_eq!(conversion.problems.len(), problems, "{host}");
    }
}

#[test]
fn only_built_stages_are_read() {
    let dockerfile = "FROM node AS dev\nCMD [\"vite\", \"--port\", \"5173\"]\nFROM nginx AS base\nFROM base AS web\nFROM redis\n";
    let compose = "services:\n  web:\n    build: {context: ., target: web}\n";
    let (_, functions) = converted(compose, &[("Dockerfile", dockerfile)]);
    assert_eq!(functions["web"]["port"], 80);
}

#[test]
fn name_alone_is_a_marked_guess_that_a_service_runs_once() {
    let compose = "services:
  migrate: {image: migrator, command: -database $DB_PASSWORD up}
  migration-worker: {image: app, command: celery worker}
";
    let (conversion, functions) = converted(compose, &[(".env", "DB_PASSWORD=Horse")]);
    assert_eq!(
        functions["migrate"]["release"],
        json!(["-database", {"template": "${DB_PASSWORD}"}, "up"])
    );
    assert_eq!(functions["migrate"]["releaseEntrypoint"], true);
    assert_eq!(functions["migration-worker"]["worker"], true);
    assert_any(&conversion.notes, "services.migrate: this is a guess");
}

#[test]
fn review_finds_open_comments_and_a_changed_compose_file() {
    let compose = "services:\n  app:\n    image: app\n    privileged: true\n";
    let sample = Sample::new(compose, &[]);
    let dir = sample.dir();
    let manifest = sample.convert().unwrap().manifest;
    fs::write(dir.join(FILE), &manifest).unwrap();
    let message = review(&dir).unwrap_err().message;
    assert!(
        message.contains("NOT CONVERTED: compose.yaml:4"),
        "{message}"
    );

    fs::write(dir.join(FILE), manifest.replace(review::NOT_CONVERTED, "")).unwrap();
    fs::write(dir.join("compose.yaml"), compose.replace('\n', "\r\n")).unwrap();
    assert_eq!(review(&dir).unwrap(), [""; 0]);
    fs::write(
        dir.join("compose.yaml"),
        compose.replace("app\n", "app:2\n"),
    )
    .unwrap();
    assert_any(
        &review(&dir).unwrap(),
        "compose.yaml has changed since it was converted",
    );
}

#[test]
fn database_gets_its_data_volume_unless_a_mount_covers_it() {
    for (image, mount, expected) in [
        (
            "postgres:17",
            "./backups:/backups",
            &["/backups", "/var/lib/postgresql/data"][..],
        ),
        ("redis:8", "./redis.conf:/data/redis.conf", &["/data"]),
        (
            "postgres:17",
            "data:/var/lib/postgresql",
            &["/var/lib/postgresql"],
        ),
        (
            "postgres:18",
            "data:/var/lib/postgresql/18",
            &["/var/lib/postgresql/18"],
        ),
        ("redis:8", "data:/data", &["/data"]),
    ] {
        let compose = format!("services:\n  db:\n    image: {image}\n    volumes: [{mount}]\n");
        let (_, functions) = converted(&compose, &[("redis.conf", "save 60 1")]);
        let volumes = functions["db"]["volumes"].as_object().unwrap().values();
        let paths = Vec::from_iter(volumes.map(|volume| volume["path"].as_str().unwrap()));
        assert_eq!(paths, expected, "{image} {mount}");
    }
}

#[test]
fn blank_password_has_one_value_in_all_services() {
    let convert = |url: &str| {
        let compose = format!(
            r#"
services:
  app:
    image: app
    env_file: .env
    environment:
      REDIS_URL: "{url}"
  redis:
    image: redis:8
    command: [redis-server, --requirepass, "${{REDIS_PASSWORD}}"]
"#
        );
        converted(&compose, &[(".env", "REDIS_PASSWORD=\n")]).1
    };
    let generated = convert("redis://:${REDIS_PASSWORD:-}@redis");
    assert_eq!(
        generated["redis"]["command"][2]["template"],
        "${REDIS_PASSWORD}"
    );
    let secret = json!({"name": "REDIS_PASSWORD", "env": "REDIS_PASSWORD"});
    assert_eq!(generated["app"]["secrets"], json!([secret]));
    let url = &generated["app"]["env"]["REDIS_URL"]["template"];
    assert_eq!(url, "redis://:${REDIS_PASSWORD|url}@redis");

    let blank = convert("redis://${REDIS_PASSWORD:+:${REDIS_PASSWORD}@}redis");
    assert_eq!(blank["redis"]["command"][2], "");
    assert_eq!(blank["app"]["env"]["REDIS_PASSWORD"], "");
    assert_eq!(blank["app"]["env"]["REDIS_URL"], "redis://redis");
}
