//! Numbers and words for generated content, which is the same in every process.

const WORDS: &str = "the a of and with for in from our your this that is are made fits keeps comes ships every each \
    cotton linen wool leather canvas ceramic walnut bamboo copper steel glass recycled organic handmade waterproof \
    lightweight classic modern compact sturdy soft warm bright folding adjustable portable everyday outdoor kitchen \
    garden office travel winter summer jacket blanket lamp kettle backpack notebook chair bottle basket mirror shelf \
    cushion planter speaker wallet towel colour size pocket handle strap finish design quality warranty delivery \
    returns workshop family weekend morning years washing storage available limited favourite customers recommend";

/// A linear congruential generator, with the constants of Knuth's MMIX.
#[derive(Debug)]
pub(super) struct Random(u64);

impl Default for Random {
    fn default() -> Self {
        Self(1)
    }
}

impl Random {
    pub(super) fn below(&mut self, end: u32) -> u32 {
        self.0 = (self.0.wrapping_mul(6_364_136_223_846_793_005))
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 32) as u32 % end
    }

    pub(super) fn words(&mut self, count: u32) -> String {
        let all: Vec<_> = WORDS.split_whitespace().collect();
        let chosen = (0..count).map(|_| all[self.below(u32::MAX) as usize % all.len()]);
        chosen.collect::<Vec<_>>().join(" ")
    }
}
