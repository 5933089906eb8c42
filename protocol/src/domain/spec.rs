//! Converts the domains and redirects of an application's function into records.

use super::{Domain, DomainName};
use crate::application::{FunctionSpec, live_alias};
use crate::id::{FunctionId, Space};

impl Domain {
    /// The validated domains of a function, followed by its redirects.
    ///
    /// # Errors
    /// The invalid field of the spec, and what is wrong with it.
    pub(crate) fn of_spec(
        spec: &FunctionSpec,
        space: &Space,
        id: &FunctionId,
    ) -> Result<Vec<Self>, (&'static str, String)> {
        let Some(first) = spec.domains.first() else {
            let options = [
                ("redirects", !spec.redirects.is_empty()),
                ("compress", spec.compress),
                ("buffer", spec.buffer.is_some()),
                ("timeoutScope", spec.timeout_scope.is_some()),
                ("basicAuth", spec.basic_auth.is_some()),
                ("public", !spec.public.is_empty()),
            ];
            let why = "applies only to domains, and the function has none";
            let set = options.into_iter().find(|(_, is_set)| *is_set);
            return set.map_or(Ok(Vec::new()), |(field, _)| Err((field, why.to_owned())));
        };
        let public = spec.public.iter().map(|path| path.parse());
        let public: Vec<super::PublicPath> = public
            .collect::<Result<_, String>>()
            .map_err(|why| ("public", why))?;
        if let Some(path) =
            (public.iter()).find(|path| !spec.domains.iter().any(|name| name.covers(path.as_str())))
        {
            let why = format!("{path} is outside the function's domains, expected a full path");
            return Err(("public", why));
        }
        let plain = |name: &DomainName| Self {
            alias: Some(live_alias()),
            ..Self::new(space.clone(), name.clone(), id.clone())
        };
        let served = spec.domains.iter().map(|name| {
            let own = public.iter().filter(|path| name.covers(path.as_str()));
            Self {
                authorizer_id: spec.authorizer_id.clone(),
                jwt: spec.jwt.clone(),
                basic_auth: spec.basic_auth.clone(),
                public: own.cloned().collect(),
                compress: spec.compress,
                buffer: spec.buffer,
                timeout_scope: spec.timeout_scope,
                ..plain(name)
            }
        });
        let redirects = spec.redirects.iter().map(|name| Self {
            redirect_to: Some(first.clone()),
            ..plain(name)
        });
        let domains: Vec<Self> = served.chain(redirects).collect();
        for domain in &domains {
            domain.check_redirect().map_err(|why| ("redirects", why))?;
            domain.check_password().map_err(|why| ("basicAuth", why))?;
            domain.check_public().map_err(|why| ("public", why))?;
        }
        Ok(domains)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn domains(mut fields: Value) -> Result<Vec<Domain>, (&'static str, String)> {
        fields["function"] = json!({});
        let spec = serde_json::from_value(fields).unwrap();
        Domain::of_spec(&spec, &Space::default_space(), &"web".parse().unwrap())
    }

    #[test]
    fn domains_get_their_own_public_paths_and_redirects_follow_them() {
        let password = json!({"user": "team", "secret": "password"});
        let records = domains(json!({
            "domains": ["b.example", "a.example/api"], "redirects": ["www.b.example"],
            "public": ["/hooks", "/api/up"], "basicAuth": password, "compress": true,
        }));
        let records = json!(records.unwrap());
        assert_eq!(records[0]["public"], json!(["/hooks", "/api/up"]));
        assert_eq!(records[1]["public"], json!(["/api/up"]));
        assert_eq!(records[1]["basicAuth"], password);
        assert_eq!(records[1]["compress"], true);
        let redirect = json!({"space": "default", "name": "www.b.example", "functionId": "web", "alias": "live", "redirectTo": "b.example"});
        assert_eq!(records[2], redirect);
    }

    #[test]
    fn errors_name_the_field_of_the_spec() {
        #[rustfmt::skip]
        let cases = [
            (json!({"compress": true}), "compress"),
            (json!({"redirects": ["a.example"]}), "redirects"),
            (json!({"domains": ["a.example"], "redirects": ["b.example/old"]}), "redirects"),
            (json!({"domains": ["a.example/api"], "redirects": ["a.example"]}), "redirects"),
            (json!({"domains": ["a.example"], "public": ["/hooks/*"]}), "public"),
            (json!({"domains": ["a.example/api"], "public": ["/hooks"]}), "public"),
            (json!({"domains": ["a.example"], "basicAuth": {"user": "a:b", "secret": "s"}}), "basicAuth"),
        ];
        for (fields, field) in cases {
            assert_eq!(domains(fields.clone()).unwrap_err().0, field, "{fields}");
        }
    }
}
