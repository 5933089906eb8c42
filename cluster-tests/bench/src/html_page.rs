//! A generated catalogue page that compresses about as well as real HTML: repeated markup around varying text, numbers
//! and hashes.

use std::sync::LazyLock;

use super::function::PAGE_LEN;
use super::random::Random;

/// The page, which is the same in every process.
pub(super) static HTML_PAGE: LazyLock<String> = LazyLock::new(|| {
    let mut random = Random::default();
    let mut page =
        "<!doctype html>\n<html lang=\"en\"><head><title>Catalogue</title></head><body><main>\n"
            .to_owned();
    while page.len() < PAGE_LEN {
        page.push_str(&product(&mut random));
    }
    page.truncate(PAGE_LEN);
    page
});

fn product(random: &mut Random) -> String {
    let id = random.below(1_000_000);
    let name = random.words(3);
    let slug = name.replace(' ', "-");
    let hash = format!(
        "{:08x}{:08x}",
        random.below(u32::MAX),
        random.below(u32::MAX)
    );
    let length = 10 + random.below(30);
    let description = random.words(length);
    let price = random.below(300);
    let reviews = random.below(2000);
    format!(
        r#"<article class="card card--product" data-id="{id}">
  <a href="/products/{slug}-{id}"><img src="/media/{hash}.webp" alt="{name}" width="320" height="240" loading="lazy"></a>
  <h2 class="card__title">{name}</h2>
  <p class="card__text">{description}.</p>
  <span class="price">${price}.90</span> <span class="rating">{reviews} reviews</span>
  <button class="button button--primary" type="submit" name="product" value="{id}">Add to cart</button>
</article>
"#
    )
}
