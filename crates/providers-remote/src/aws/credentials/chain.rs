//! AWS's chain of credential sources: profile, web identity, container, instance metadata.

#![expect(
    deprecated,
    reason = "the new names of the types of profile files are in an internal crate of the SDK"
)]

use std::sync::Arc;

use aws_config::ecs::EcsCredentialsProvider;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::meta::credentials::CredentialsProviderChain;
use aws_config::meta::region::ProvideRegion;
use aws_config::profile::profile_file::{ProfileFileKind, ProfileFiles};
use aws_config::profile::{ProfileFileCredentialsProvider, ProfileFileRegionProvider};
use aws_config::provider_config::ProviderConfig;
use aws_config::web_identity_token::WebIdentityTokenCredentialsProvider;
use aws_config::{BehaviorVersion, Region};
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials;
use aws_credential_types::provider::error::CredentialsError;
use boxed_async::boxed_async;
use config::settings::AwsSettings;

use super::cache::Load;
use super::{file, transport};
use crate::aws::DEFAULT_REGION;
use crate::http::client::Client;

/// Asks the sources in order. The library's providers are made for each load, because they read their files only once.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) settings: Arc<AwsSettings>,
    pub(super) http: Arc<Client>,
}

/// `aws.region`, else the region of the profile. Sends no request.
pub(in crate::aws) async fn region(settings: &AwsSettings) -> Option<String> {
    if settings.region.is_some() {
        return settings.region.clone();
    }
    let named = read_named_file(settings).await.ok()?;
    let profile = ProfileFileRegionProvider::builder()
        .profile_name(&settings.profile)
        .profile_files(profile_files(named))
        .build();
    ProvideRegion::region(&profile)
        .await
        .map(|region| region.to_string())
}

#[boxed_async]
impl Load for Chain {
    async fn load(&self) -> Result<Credentials, String> {
        let settings = &*self.settings;
        let named = read_named_file(settings).await?;
        if let Some(text) = &named
            && let Some(key) = file::find(text, &settings.profile)
            && !may_have_configured_role(&settings.profile).await
        {
            return Ok(key);
        }
        let region = region(settings)
            .await
            .unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let config = ProviderConfig::without_region()
            .with_region(Some(Region::new(region)))
            .with_behavior_version(Some(BehaviorVersion::latest()))
            .with_http_client(transport::adapt(Arc::clone(&self.http)));
        let profile = ProfileFileCredentialsProvider::builder()
            .configure(&config)
            .profile_name(&settings.profile)
            .profile_files(profile_files(named))
            .build();
        let mut chain = CredentialsProviderChain::first_try("profile", profile);
        // A mistake in a named profile or file must not select the machine's role instead.
        if settings.credentials_file.is_none() && settings.profile == "default" {
            let web_identity = WebIdentityTokenCredentialsProvider::builder().configure(&config);
            let container = EcsCredentialsProvider::builder().configure(&config);
            let instance = ImdsCredentialsProvider::builder().configure(&config);
            chain = chain
                .or_else("web identity", web_identity.build())
                .or_else("container", container.build())
                .or_else("instance metadata", instance.build());
        }
        let loaded = chain.provide_credentials().await;
        loaded.map_err(|error| self.explain(&error))
    }
}

impl Chain {
    fn explain(&self, error: &CredentialsError) -> String {
        if !matches!(error, CredentialsError::CredentialsNotLoaded(_)) {
            let causes = support::error_chain(error);
            return format!("this node cannot load its credentials: {causes}");
        }
        match (&self.settings.credentials_file, self.settings.profile.as_str()) {
            (Some(path), profile) => format!(
                "aws.credentials_file is {}, expected a file with aws_access_key_id and aws_secret_access_key in profile [{profile}] (aws.profile)",
                path.display()
            ),
            (None, "default") => "this node has no credentials (aws.access_key_id, or AWS_ACCESS_KEY_ID), and none from a profile, \
                 a web identity, a container or instance metadata".to_owned(),
            (None, profile) => format!("aws.profile is {profile:?}, expected a profile with credentials"),
        }
    }
}

/// The text of `aws.credentials_file`, if that is set.
async fn read_named_file(settings: &AwsSettings) -> Result<Option<String>, String> {
    match &settings.credentials_file {
        Some(path) => file::read(path).await.map(Some),
        None => Ok(None),
    }
}

/// The config file, and the text of a named credentials file or else the default one.
fn profile_files(named: Option<String>) -> ProfileFiles {
    let files = ProfileFiles::builder().include_default_config_file(true);
    let files = match named {
        Some(text) => files.with_contents(ProfileFileKind::Credentials, text),
        None => files.include_default_credentials_file(true),
    };
    files.build()
}

/// Whether the config file gives a profile a role, or cannot be parsed.
async fn may_have_configured_role(name: &str) -> bool {
    let files = profile_files(Some(String::new()));
    // The real file system and environment, whose types are in another internal crate.
    let fs = Default::default();
    let env = Default::default();
    let Ok(profiles) = aws_config::profile::load(&fs, &env, &files, None).await else {
        return true;
    };
    profiles.get_profile(name).is_some_and(|profile| {
        file::ROLE_PROPERTIES
            .iter()
            .any(|property| profile.get(property).is_some())
    })
}
