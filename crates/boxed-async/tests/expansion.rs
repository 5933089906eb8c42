//! A boxed function must behave like the `async fn` that it was written as.

use std::fmt::Display;
use std::sync::Arc;

use boxed_async::boxed_async;
use futures_executor::block_on;

#[boxed_async]
trait Greet: Sync {
    async fn greet(&self, name: Option<&str>, names: &mut Vec<&str>) -> Box<dyn Display>;

    async fn greet_stranger(&self) -> String {
        self.greet(None, &mut vec!["Ada"]).await.to_string()
    }
}

struct Greeting(&'static str);

#[boxed_async]
impl Greet for Greeting {
    async fn greet(&self, name: Option<&str>, names: &mut Vec<&str>) -> Box<dyn Display> {
        let Some(name) = name else {
            return Box::new(self.0);
        };
        names.clear();
        Box::new(format!("{} {name}", self.0))
    }
}

#[boxed_async]
async fn count_references(_guard: Arc<()>, _: Arc<()>, (counted, _): (Arc<()>, Arc<()>)) -> usize {
    Arc::strong_count(&counted)
}

#[test]
fn trait_object_takes_borrowed_arguments() {
    let greeting: &dyn Greet = &Greeting("hello");
    let mut names = vec!["Ada"];
    let text = block_on(greeting.greet(Some("Grace"), &mut names));
    assert_eq!(text.to_string(), "hello Grace");
    assert!(names.is_empty());
    assert_eq!(block_on(greeting.greet_stranger()), "hello");
}

#[test]
fn body_runs_only_when_polled() {
    let mut names = vec!["Ada"];
    drop(Greeting("hello").greet(Some("Grace"), &mut names));
    assert_eq!(names, ["Ada"]);
}

#[test]
fn unused_arguments_live_until_the_future_finishes() {
    let guard = Arc::new(());
    let future = count_references(guard.clone(), guard.clone(), (guard.clone(), guard.clone()));
    assert_eq!(block_on(future), 5);
    assert_eq!(Arc::strong_count(&guard), 1);
}
