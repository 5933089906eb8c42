//! The managed runtimes of AWS Lambda, and their base images.

use std::collections::BTreeMap;

use config::settings::PackagesSettings;

use crate::Error;

/// Each language with the version suffixes of its runtime names.
const LANGUAGES: [(&str, &str); 6] = [
    ("python", "3.8 3.9 3.10 3.11 3.12 3.13 3.14 3.15"),
    ("nodejs", "16.x 18.x 20.x 22.x 24.x 26.x"),
    ("java", "8.al2 8.al2023 11 11.al2023 17 17.al2023 21 25"),
    ("ruby", "3.2 3.3 3.4 4.0"),
    ("dotnet", "6 8 10"),
    ("provided", ".al2 .al2023"),
];

/// Returns the base image of a runtime.
///
/// # Errors
/// When neither AWS nor the settings have the runtime.
pub fn base_image(settings: &PackagesSettings, runtime: &str) -> Result<String, Error> {
    let mut images = base_images(settings);
    images.remove(runtime).ok_or_else(|| {
        let known = images.into_keys().collect::<Vec<_>>().join(", ");
        Error::Invalid(format!(
            "Runtime is {runtime:?}, expected one of {known}; packages.runtimes adds others"
        ))
    })
}

/// The base images of all runtimes, by runtime.
pub fn base_images(settings: &PackagesSettings) -> BTreeMap<String, String> {
    let mut images = settings.runtimes.clone();
    for (language, versions) in LANGUAGES {
        for version in versions.split(' ') {
            let tag = version.trim_start_matches('.').trim_end_matches(".x");
            let image = format!("{}{language}:{tag}", settings.image_prefix);
            images
                .entry(format!("{language}{version}"))
                .or_insert(image);
        }
    }
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtimes_have_aws_images_unless_settings_name_others() {
        let mut settings = PackagesSettings::default();
        settings.runtimes.insert("ruby3.3".into(), "own:1".into());
        for (runtime, image) in [
            ("python3.12", "public.ecr.aws/lambda/python:3.12"),
            ("nodejs20.x", "public.ecr.aws/lambda/nodejs:20"),
            ("java8.al2", "public.ecr.aws/lambda/java:8.al2"),
            ("provided.al2023", "public.ecr.aws/lambda/provided:al2023"),
            ("ruby3.3", "own:1"),
        ] {
            assert_eq!(base_image(&settings, runtime).unwrap(), image);
        }
        assert!(base_image(&settings, "cobol").is_err());
    }
}
