//! Creates, reads, changes and deletes users.

use std::net::IpAddr;

use config::settings::{Secret, SignUp};
use protocol::{Space, UserLimits};
use store::{Entry, Precondition, Transaction, Write, retry_on_conflict};
use support::clock::now_ms;

use crate::accounts::{parse, rewritten, value};
use crate::groups::Access;
use crate::login::LoginSubjects;
use crate::password::check_new_password;
use crate::records::groups::{self, UserGroups};
use crate::records::user::{self, Email, Record, Role, User, UserId, UserState};
use crate::records::{key, session, space};
use crate::{Accounts, Caller, Error};

impl Accounts {
    /// Creates a user. When `auth.sign_up` is `admin`, only an admin may do so.
    ///
    /// # Errors
    /// [`Error::Field`], [`Error::Taken`], [`Error::SignUpClosed`], [`Error::Busy`], [`Error::Store`].
    pub async fn sign_up(
        &self,
        creator: Option<&Caller>,
        email: &str,
        password: &Secret,
    ) -> Result<User, Error> {
        self.require_passwords()?;
        let is_open = self.inner.settings.sign_up == SignUp::Open;
        if !is_open && !creator.is_some_and(Caller::is_admin) {
            return Err(Error::SignUpClosed);
        }
        self.create_user(email, password, Role::Member, Transaction::default())
            .await?
            .ok_or(Error::Conflict)
    }

    /// Creates a user in one transaction with other writes; `None` when one of their preconditions fails.
    pub(crate) async fn create_user(
        &self,
        email: &str,
        password: &Secret,
        role: Role,
        with: Transaction,
    ) -> Result<Option<User>, Error> {
        let email = Email::parse(email)?;
        check_new_password(password)?;
        let taken = || Error::Taken {
            email: email.as_str().to_owned(),
        };
        let guard = email.guard_key();
        // Check this first, so that no password is hashed in vain.
        if self.read(&guard).await?.is_some() {
            return Err(taken());
        }
        let password = self
            .inner
            .passwords
            .acquire_permit()
            .await?
            .hash(password)
            .await?;
        let id = UserId::random();
        let record = Record {
            email: email.as_str().to_owned(),
            password,
            role,
            created_at_ms: now_ms(),
            ..Record::default()
        };
        let mut transaction = with;
        transaction
            .preconditions
            .push((guard.clone(), Precondition::Absent));
        transaction
            .writes
            .push(Write::Put(guard.clone(), value(&id)?));
        transaction
            .writes
            .push(Write::Put(id.record_key(), value(&record)?));
        if self.commit(transaction).await? {
            return Ok(Some(record.public(&id)));
        }
        match self.read(&guard).await? {
            Some(_) => Err(taken()),
            None => Ok(None),
        }
    }

    /// Reads a user.
    ///
    /// # Errors
    /// [`Error::NoUser`], [`Error::Store`].
    pub async fn user(&self, id: &UserId) -> Result<User, Error> {
        let (_, record) = self.user_record(id).await?;
        Ok(record.public(id))
    }

    /// Reads up to `max` intact users in the order of their ids, starting after `after`.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn users(&self, after: Option<&UserId>, max: usize) -> Result<Vec<User>, Error> {
        let store = &self.inner.store;
        let mut after = after.map(UserId::record_key);
        let mut users = Vec::new();
        // Fill the page, because callers take a short one for the last.
        loop {
            let len = max - users.len();
            let page = store.list_page(user::PREFIX, after.as_deref(), len).await?;
            users.extend(page.iter().filter_map(|entry| {
                let id = user::id_of(&entry.key)?;
                Some(entry.decode::<Record>().ok()?.public(&id))
            }));
            if page.len() < len || users.len() == max {
                return Ok(users);
            }
            after = page.last().map(|last| last.key.clone());
        }
    }

    /// Changes a password after checking the old one, and ends all sessions of the user. Throttled as logins are.
    ///
    /// # Errors
    /// [`Error::NoSession`], [`Error::WrongCredentials`], [`Error::Throttled`], [`Error::Field`], [`Error::Busy`], [`Error::Store`].
    pub async fn change_password(
        &self,
        caller: &Caller,
        old: &Secret,
        new: &Secret,
        from: IpAddr,
    ) -> Result<(), Error> {
        let (Some(id), Some(_)) = (caller.user_id(), caller.session()) else {
            return Err(Error::NoSession);
        };
        check_new_password(new)?;
        self.require_local(id).await?;
        let (_, record) = self.user_record(id).await?;
        let subjects = LoginSubjects::new(&Email::parse(&record.email)?, from);
        let permit = self.admit_login(&subjects).await?;
        let is_right = self.verify_password(&permit, &subjects, old, Some(&record.password));
        if !is_right.await? {
            return Err(Error::WrongCredentials);
        }
        let hash = permit.hash(new).await?;
        self.replace_password(id, hash, true, |_| {}).await?;
        Ok(())
    }

    /// Resets the password of a user, and ends all of their sessions. Unless `keeps_keys` is set, it also revokes their
    /// keys, which anyone with the old password could have created. Returns the number of revoked keys.
    ///
    /// # Errors
    /// [`Error::NoUser`], [`Error::Field`], [`Error::Busy`], [`Error::Store`].
    pub async fn set_password(
        &self,
        id: &UserId,
        new: &Secret,
        keeps_keys: bool,
    ) -> Result<usize, Error> {
        self.require_passwords()?;
        self.require_local(id).await?;
        check_new_password(new)?;
        let hash = self
            .inner
            .passwords
            .acquire_permit()
            .await?
            .hash(new)
            .await?;
        let (_, revoked_keys) = self.replace_password(id, hash, keeps_keys, |_| {}).await?;
        Ok(revoked_keys)
    }

    /// Stores a password and a further change, and deletes the user's credentials in the same transaction. Returns the
    /// user and the number of revoked keys.
    pub(crate) async fn replace_password(
        &self,
        id: &UserId,
        hash: String,
        keeps_keys: bool,
        change: impl Fn(&mut Record),
    ) -> Result<(User, usize), Error> {
        let mut revoked = vec![session::prefix_of(id)];
        let mut revoked_keys = 0;
        if !keeps_keys {
            revoked.push(key::prefix_of(id));
            revoked_keys = self.keys(id).await?.len();
        }
        let user = self.change_user(id, &revoked, |record| {
            record.password.clone_from(&hash);
            change(record);
        });
        Ok((user.await?, revoked_keys))
    }

    /// Makes a user an admin or a member.
    ///
    /// # Errors
    /// [`Error::NoUser`], [`Error::Deleting`], [`Error::Store`].
    pub async fn set_role(&self, id: &UserId, role: Role) -> Result<User, Error> {
        self.require_local(id).await?;
        self.change_user(id, &[], |record| record.role = role).await
    }

    /// Like [`Self::set_role`], but keeps the last admin.
    ///
    /// # Errors
    /// Also [`Error::LastAdmin`].
    pub async fn set_role_keeping_an_admin(&self, id: &UserId, role: Role) -> Result<User, Error> {
        self.require_local(id).await?;
        let changed = self.try_change_user(id, &[], true, |record, _| {
            record.role = role;
            Ok(())
        });
        changed.await
    }

    /// Whether this user is the only active admin.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn is_last_admin(&self, user: &User) -> Result<bool, Error> {
        Ok(is_admin(user) && self.other_admin(&user.id).await?.is_none())
    }

    /// Finds the entry of an active admin other than this user.
    async fn other_admin(&self, id: &UserId) -> Result<Option<Entry>, Error> {
        const PAGE_LEN: usize = 1000;
        let is_other_admin = |entry: &Entry| {
            let other = user::id_of(&entry.key).filter(|other| other != id);
            let found = other.zip(entry.decode::<Record>().ok());
            found.is_some_and(|(other, record)| is_admin(&record.public(&other)))
        };
        let store = &self.inner.store;
        let mut after = None::<String>;
        loop {
            let page = store
                .list_page(user::PREFIX, after.as_deref(), PAGE_LEN)
                .await?;
            after = page.get(PAGE_LEN - 1).map(|last| last.key.clone());
            let found = page.into_iter().find(is_other_admin);
            if found.is_some() || after.is_none() {
                return Ok(found);
            }
        }
    }

    /// Sets the limits of a user, provided that they equal `expected`, if that is given.
    ///
    /// # Errors
    /// [`Error::NoUser`], [`Error::Deleting`], [`Error::Changed`], [`Error::Store`].
    pub async fn set_limits(
        &self,
        id: &UserId,
        limits: UserLimits,
        expected: Option<UserLimits>,
    ) -> Result<User, Error> {
        let changed = self.try_change_user(id, &[], false, |record, _| {
            if expected.is_some_and(|expected| expected != record.limits) {
                return Err(Error::Changed);
            }
            record.limits = limits;
            Ok(())
        });
        changed.await
    }

    /// Reads a user's limits from the replica. Runs on every request, so it must be cheap.
    pub fn user_limits(&self, id: &UserId) -> UserLimits {
        let replica = self.replica();
        let member = replica.users.get(id);
        member.map_or_else(UserLimits::default, |member| member.limits)
    }

    /// Makes a user a member of a space.
    ///
    /// # Errors
    /// [`Error::NoUser`], [`Error::Deleting`], [`Error::Store`].
    pub async fn join_space(&self, id: &UserId, space: &Space) -> Result<User, Error> {
        self.require_local(id).await?;
        self.change_user(id, &[], |record| record.set_access(space, Access::Member))
            .await
    }

    /// Makes a user a viewer of a space, replacing any membership.
    ///
    /// # Errors
    /// [`Error::Field`] for the user's own space, [`Error::NoUser`], [`Error::Deleting`], [`Error::Store`].
    pub async fn join_space_as_viewer(&self, id: &UserId, space: &Space) -> Result<User, Error> {
        self.require_local(id).await?;
        if *space == id.own_space() {
            return Err(Error::Field {
                field: "space",
                value: space.to_string(),
                expected: "a space other than the user's own",
            });
        }
        self.change_user(id, &[], |record| record.set_access(space, Access::Viewer))
            .await
    }

    /// Removes a user from the members and the viewers of a space.
    ///
    /// # Errors
    /// [`Error::NoUser`], [`Error::Deleting`], [`Error::Store`].
    pub async fn leave_space(&self, id: &UserId, space: &Space) -> Result<User, Error> {
        self.require_local(id).await?;
        self.change_user(id, &[], |record| record.set_access(space, Access::None))
            .await
    }

    /// Starts deleting a user by permanently revoking their credentials. The caller then removes the user's records and
    /// calls [`Self::finish_delete`].
    ///
    /// # Errors
    /// [`Error::NoUser`], [`Error::Store`].
    pub async fn begin_delete(&self, id: &UserId) -> Result<User, Error> {
        self.try_begin_delete(id, false).await
    }

    /// Like [`Self::begin_delete`], but keeps the last admin if `keeps_an_admin` is set.
    ///
    /// # Errors
    /// Also [`Error::LastAdmin`].
    pub async fn try_begin_delete(&self, id: &UserId, keeps_an_admin: bool) -> Result<User, Error> {
        let prefixes = [session::prefix_of(id), key::prefix_of(id)];
        let result = self.try_change_user(id, &prefixes, keeps_an_admin, |record, _| {
            record.state = UserState::Deleting;
            Ok(())
        });
        match result.await {
            Err(Error::Deleting) => self.user(id).await,
            result => result,
        }
    }

    /// Deletes a user whose deletion was begun and whose records are removed. Succeeds when the user is gone already.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn finish_delete(&self, id: &UserId) -> Result<(), Error> {
        let (entry, record) = match self.user_record(id).await {
            Ok(found) => found,
            Err(Error::NoUser { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        if record.state != UserState::Deleting {
            return Err(Error::Conflict);
        }
        let mut writes = vec![
            Write::Delete(entry.key.clone()),
            Write::Delete(groups::record_key(id)),
            Write::Delete(space::record_key(&id.own_space())),
        ];
        // An import by an earlier version may have left two accounts with one email; the other one keeps its login.
        if let Ok(key) = record.guard_key()
            && let Some(guard) = self.read(&key).await?
            && parse::<UserId>(&guard).is_ok_and(|owner| owner == *id)
        {
            writes.push(Write::Delete(key));
        }
        let transaction = Transaction {
            preconditions: vec![(entry.key, Precondition::At(entry.revision))],
            writes,
        };
        // If the precondition fails, another node has finished the deletion.
        self.commit(transaction).await?;
        Ok(())
    }

    /// The users whose deletion is in progress, according to the replica.
    pub fn users_being_deleted(&self) -> Vec<UserId> {
        let replica = self.replica();
        let users = replica.users.iter();
        let deleting = users.filter(|(_, member)| member.state == UserState::Deleting);
        deleting.map(|(id, _)| id.clone()).collect()
    }

    /// The users that this node recently saw deleted. Their in-flight requests may still create records.
    pub fn recently_deleted_users(&self) -> Vec<UserId> {
        self.replica().deleted_users.iter().cloned().collect()
    }

    pub(crate) async fn user_record(&self, id: &UserId) -> Result<(Entry, Record), Error> {
        let entry = self.read(&id.record_key()).await?;
        let entry = entry.ok_or_else(|| Error::NoUser { id: id.to_string() })?;
        let record = parse(&entry)?;
        Ok((entry, record))
    }

    /// Updates a user and atomically deletes all records under `deleted_prefixes`. Fails if the user is being deleted.
    pub(crate) async fn change_user(
        &self,
        id: &UserId,
        deleted_prefixes: &[String],
        change: impl Fn(&mut Record),
    ) -> Result<User, Error> {
        self.change_user_and_groups(id, deleted_prefixes, |record, _| change(record))
            .await
    }

    /// Like [`Self::change_user`], with the user's groups if they are known.
    pub(crate) async fn change_user_and_groups(
        &self,
        id: &UserId,
        deleted_prefixes: &[String],
        change: impl Fn(&mut Record, &mut Option<UserGroups>),
    ) -> Result<User, Error> {
        let changed = self.try_change_user(id, deleted_prefixes, false, |record, groups| {
            change(record, groups);
            Ok(())
        });
        changed.await
    }

    async fn try_change_user(
        &self,
        id: &UserId,
        deleted_prefixes: &[String],
        keeps_an_admin: bool,
        change: impl Fn(&mut Record, &mut Option<UserGroups>) -> Result<(), Error>,
    ) -> Result<User, Error> {
        retry_on_conflict!("the user", {
            let (entry, mut record) = self.user_record(id).await?;
            if record.state == UserState::Deleting {
                return Err(Error::Deleting);
            }
            let mut user_groups = match record.identity {
                Some(_) => self.groups_of(id, &entry).await?,
                None => None,
            };
            let was_admin = record.role == Role::Admin;
            change(&mut record, &mut user_groups)?;
            let user = record.public(id);
            let mut preconditions = vec![(entry.key.clone(), Precondition::At(entry.revision))];
            if keeps_an_admin && was_admin && !is_admin(&user) {
                let Some(other) = self.other_admin(id).await? else {
                    return Err(Error::LastAdmin(user.email));
                };
                // Otherwise two admins could be removed at once, each counting on the other.
                preconditions.push((other.key, Precondition::At(other.revision)));
            }
            // A session or key that is created concurrently requires the user's record to be unchanged, so none is missed here.
            let mut writes = vec![Write::Put(
                entry.key.clone(),
                rewritten(Some(&entry), &record),
            )];
            if let Some(user_groups) = &user_groups {
                writes.push(user_groups.put(id)?);
            }
            for prefix in deleted_prefixes {
                let listed = self.inner.store.list(prefix).await?;
                let listed = listed.entries.into_iter();
                writes.extend(listed.map(|entry| Write::Delete(entry.key)));
            }
            let transaction = Transaction {
                preconditions,
                writes,
            };
            if self.commit(transaction).await? {
                return Ok(user);
            }
        })
    }
}

fn is_admin(user: &User) -> bool {
    user.role == Role::Admin && user.state == UserState::Active
}
