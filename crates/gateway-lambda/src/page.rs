//! Divides lists into pages.

use gateway_core::Error;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::name::invalid;

/// Selects a page of a list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Page {
    /// The `NextMarker` of the previous page.
    #[serde(default, rename = "Marker")]
    pub(crate) marker: Option<String>,
    /// The maximum number of items, from 1 to 10000.
    #[serde(default, rename = "MaxItems")]
    #[param(value_type = Option<u32>, minimum = 1, maximum = 10_000)]
    pub(crate) max_items: Option<String>,
}

impl Page {
    /// Selects the items of the page, and the marker of the next one. `all` must be sorted by name.
    ///
    /// # Errors
    /// When `MaxItems` is out of range.
    pub(crate) fn select<T>(
        &self,
        all: Vec<T>,
        name: impl Fn(&T) -> String,
        len_max: usize,
    ) -> Result<(Vec<T>, Option<String>), Error> {
        let requested = match self.max_items.as_deref() {
            None => len_max,
            Some(text) => {
                let number = text.parse::<usize>().ok();
                let number = number.filter(|number| (1..=10_000).contains(number));
                number.ok_or_else(|| invalid("maxItems", text, "1 to 10000"))?
            }
        };
        let rest = all.into_iter().skip_while(|item| {
            let marker = self.marker.as_deref().filter(|marker| !marker.is_empty());
            marker.is_some_and(|marker| name(item).as_str() <= marker)
        });
        let mut page: Vec<_> = rest.collect();
        let len = requested.min(len_max);
        let has_more = page.len() > len;
        page.truncate(len);
        let next = page.last().filter(|_| has_more).map(name);
        Ok((page, next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_each_other_without_a_gap() {
        let all = ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        let page = |marker: Option<&str>, max: &str| {
            let page = Page {
                marker: marker.map(str::to_owned),
                max_items: Some(max.to_owned()),
            };
            page.select(all.clone(), String::clone, 3)
        };
        let (first, marker) = page(None, "2").unwrap();
        assert_eq!((first, marker.as_deref()), (all[..2].to_vec(), Some("b")));
        let (second, marker) = page(Some("b"), "100").unwrap();
        assert_eq!((second, marker), (all[2..].to_vec(), None));
        let (most, marker) = page(None, "100").unwrap();
        assert_eq!((most.len(), marker.as_deref()), (3, Some("c")));
        assert!(page(None, "0").is_err());
        assert!(page(None, "many").is_err());
    }
}
