//! A generated catalogue page that compresses about as well as real HTML: repeated markup around varying text, numbers
//! and hashes.

use std::sync::LazyLock;

use super::function::PAGE_LEN;

const WORDS: &str = "the a of and with for in from our your this that is are made fits keeps comes ships every each \
    cotton linen wool leather canvas ceramic walnut bamboo copper steel glass recycled organic handmade waterproof \
    lightweight classic modern compact sturdy soft warm bright folding adjustable portable everyday outdoor kitchen \
    garden office travel winter summer jacket blanket lamp kettle backpack notebook chair bottle basket mirror shelf \
    cushion planter speaker wallet towel colour size pocket handle strap finish design quality warranty delivery \
    returns workshop family weekend morning years washing storage available limited favourite customers recommend";

/// The page, which is the same in every process.
pub(super) static HTML_PAGE: LazyLock<String> = LazyLock::new(|| {
    let mut random = Random(1);
    let mut page =
        "<!doctype html>\n<html lang=\"en\"><head><title>Catalogue</title></head><body><main>\n"
            .to_owned();
    while page.len() < PAGE_LEN {
        page.push_str(&product(&mut random));
    }
    page.truncate(PAGE_LEN);
    page
});

/// A linear congruential generator, with the constants of Knuth's MMIX.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u32) -> u32 {
        self.0 = (self.0.wrapping_mul(6_364_136_223_846_793_005))
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 32) as u32 % end
    }

    fn words(&mut self, count: u32) -> String {
        let all: Vec<_> = WORDS.split_whitespace().collect();
        let chosen = (0..count).map(|_| all[self.below(u32::MAX) as usize % all.len()]);
        chosen.collect::<Vec<_>>().join(" ")
    }
}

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
