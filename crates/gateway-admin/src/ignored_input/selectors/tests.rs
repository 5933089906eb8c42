use super::*;

#[test]
fn every_query_parameter_has_a_decision() {
    // These page, format or name things; `id` is also the name of parameters in paths.
    let others = [
        "limit",
        "after",
        "range",
        "follow",
        "wait",
        "attempt",
        "etcd",
        "name",
        "version",
        "id",
        "force",
        "confirm",
        "graceful",
        "from",
        "dryRun",
        "unbuilt",
        "expiresInSeconds",
    ];
    let (_, described) = crate::config_api::routes(true).split_for_parts();
    let paths = serde_json::to_value(described.paths).unwrap();
    let operations = paths
        .as_object()
        .unwrap()
        .values()
        .flat_map(|path| path.as_object().unwrap().values());
    let parameters = operations
        .filter_map(|operation| operation["parameters"].as_array())
        .flatten();
    let in_query = parameters.filter(|parameter| parameter["in"] == "query");
    let names: Vec<_> = in_query
        .map(|parameter| parameter["name"].as_str().unwrap())
        .collect();
    assert!(names.contains(&METADATA));
    for name in names {
        assert!(
            SELECTORS.contains(&name) || others.contains(&name),
            "{name}"
        );
    }
}
