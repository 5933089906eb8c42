//! Instances that fail their health check.

use super::*;

#[tokio::test(start_paused = true)]
async fn unhealthy_instance_gets_only_one_replacement() {
    let record = function(json!({"health": "/up"}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.start_instance(&record).await.finish(true);
    let pool = fixture.pool(&record);
    let later = fixture.now + Duration::from_mins(1);
    for _ in 0..3 {
        pool.begin_health_checks(later).remove(0).finish(false);
    }
    let start = only(fixture.check_pool(&record, &NOT_HOME));

    assert_eq!(starts(&fixture.started(start, Ok(()))), 0);
    let status = pool.status();
    assert_eq!((status.open, status.failing), (1, 0));
}
