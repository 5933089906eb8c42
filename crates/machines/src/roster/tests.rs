use super::*;

fn machine(number: u8) -> Machine {
    let mut settings = config::Settings::default();
    settings.node.name = format!("n{number}");
    settings.node.advertise = Some(format!("10.0.0.{number}"));
    Machine::new(&settings, format!("key{number}"))
}

pub(crate) fn voters(count: u8) -> Roster {
    let voter = |number| Machine {
        role: EtcdRole::Voter,
        ..machine(number)
    };
    Roster {
        uid: "00".repeat(8),
        generation: 1,
        version: 1,
        authority: "ab".repeat(32),
        step: Step::Done,
        needs_rotation: false,
        is_etcd_shared: false,
        machines: (1..=count).map(voter).collect(),
        tokens: Vec::new(),
        admin_token: AdminTokenHash::of("token"),
        tls_names: Vec::new(),
        notices: Vec::new(),
        token_owners: BTreeMap::new(),
        unknown: serde_json::Map::new(),
    }
}

#[test]
fn repeated_join_adds_one_machine() {
    let mut roster = voters(1);
    for _ in 0..2 {
        roster.admit(machine(2), true).unwrap();
    }
    assert_eq!(roster.machines.len(), 2);
    assert!(roster.lacks_voter());
}

#[test]
fn taken_name_or_address_is_refused_and_a_default_name_gets_a_number() {
    let mut roster = voters(1);
    let named = |number| Machine {
        name: "N1".into(),
        ..machine(number)
    };
    let error = roster.admit(named(2), true).unwrap_err();
    assert_eq!(
        error.cause(),
        "the name n1 is in use by the machine at 10.0.0.1"
    );
    let error = roster
        .admit(
            Machine {
                host: "10.0.0.1".into(),
                ..machine(2)
            },
            true,
        )
        .unwrap_err();
    assert_eq!(
        error.cause(),
        "the address 10.0.0.1 is in use by the machine n1"
    );
    assert_eq!(roster, voters(1));
    roster.admit(named(2), false).unwrap();
    roster.admit(named(3), false).unwrap();
    assert_eq!(roster.machines[2].name, "N1-3");
}

#[test]
fn removal_that_loses_the_quorum_is_refused() {
    for (count, down, removed, is_allowed) in [
        (3, "", "n1", true),
        (3, "n1", "n1", true),
        (3, "n2", "n1", false),
        (2, "", "n1", true),
        (1, "", "n1", false),
        (3, "", "n4", false),
    ] {
        let result = voters(count).remove(removed, |machine| machine.name != down);
        assert_eq!(
            result.is_ok(),
            is_allowed,
            "{removed} of {count}, {down:?} down"
        );
    }
}

#[test]
fn token_ends_when_it_expires_or_a_machine_is_removed() {
    let mut roster = voters(3);
    let token = roster.add_token("key2", 0, 1000).unwrap();
    assert_eq!(token.addresses[0], "10.0.0.2:7401");
    roster.check_token(&token.secret, 999).unwrap();
    let error = roster.check_token(&token.secret, 1000).unwrap_err();
    assert_eq!(error.cause(), "the token expired at 1970-01-01T00:00:01Z");
    roster.remove("n3", |_| true).unwrap();
    assert!(roster.check_token(&token.secret, 0).is_err());
    assert!(
        roster.add_token("key2", 0, 1000).is_err(),
        "it would name the old authority"
    );
}

#[test]
fn fields_of_later_versions_survive_a_change() {
    let mut stored = serde_json::to_value(voters(1)).unwrap();
    (stored["later"], stored["machines"][0]["later"]) = (1.into(), 2.into());
    let roster: Roster = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(serde_json::to_value(roster).unwrap(), stored);
}

#[test]
fn recovery_replaces_a_stored_roster_whose_rotation_the_machine_missed() {
    let mut stored = voters(3);
    let mut recovered = voters(3);
    stored.begin_rotation("cd".repeat(32), Step::Distribute);
    stored.version += 1;
    recovered.begin_recovery("ef".repeat(32));
    assert!(recovered.is_newer_than(&stored));
}

#[test]
fn new_admin_token_ends_only_join_tokens_without_owner() {
    let mut roster = voters(3);
    let [owned, other] = [(); 2].map(|()| roster.add_token("key2", 0, 1000).unwrap());
    let id = owned.record(0).id().to_owned();
    roster.token_owners.insert(id, "key/u/k".to_owned());
    roster.replace_admin_token("new");
    roster.check_token(&owned.secret, 0).unwrap();
    assert!(roster.check_token(&other.secret, 0).is_err());
}
