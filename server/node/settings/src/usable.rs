//! Finds the stored settings that are valid on this node, so that an invalid one affects no other.
//!
//! The node that stores a setting validates it, but another node may have other variables or another release.

use std::collections::BTreeMap;

use basalt_config::catalog::{Section, Setting};
use basalt_config::stored::Stored;
use basalt_notify::webhook::Target;

use crate::dynamic::{BaseConfig, DynamicConfig};

/// Stored settings as this node applies them.
pub(crate) struct Usable {
    pub(crate) stored: Stored,
    pub(crate) config: DynamicConfig,
    /// The reason for each item that was left out, by its name.
    pub(crate) rejected: BTreeMap<String, String>,
}

/// Keys that are accepted or rejected together: all of a webhook or an identity provider, otherwise one.
struct Item<'a> {
    section: Section<'a>,
    settings: &'static [Setting],
}

impl Item<'_> {
    fn differs(&self, one: &Stored, other: &Stored) -> bool {
        let name = self.section.name();
        self.settings.iter().any(|it| one.get(&name, it.key) != other.get(&name, it.key))
    }

    fn copy(&self, from: &Stored, to: &mut Stored) {
        for setting in self.settings {
            match from.get(&self.section.name(), setting.key) {
                Some(value) => to.set(&self.section, setting, value.to_owned()),
                None => to.unset(&self.section, setting.key),
            }
        }
    }
}

/// The items in which `one` and `other` differ, by name.
fn differences<'a>(one: &'a Stored, other: &'a Stored) -> BTreeMap<String, Item<'a>> {
    let mut items = BTreeMap::new();
    for section in one.sections().chain(other.sections()) {
        let (name, settings) = (section.name(), section.subsystem.settings);
        if section.subsystem.has_targets() || section.subsystem.name == "identity_ldap" {
            items.insert(name, Item { section, settings });
            continue;
        }
        for settings in settings.chunks(1) {
            items.insert(format!("{name} {}", settings[0].key), Item { section, settings });
        }
    }
    items.retain(|_, item| item.differs(one, other));
    items
}

impl BaseConfig {
    /// Applies the valid items of `stored`. The others keep their values from `previous`, which must be valid.
    pub(crate) fn usable(&self, stored: &Stored, previous: &Stored) -> Result<Usable, String> {
        let mut rejected = BTreeMap::new();
        if let Ok(config) = self.consider(stored) {
            return Ok(Usable { stored: stored.clone(), config, rejected });
        }
        let (mut accepted, mut config) = (previous.clone(), self.consider(previous)?);
        let mut pending = differences(stored, previous);
        // An item may become valid once another is accepted.
        loop {
            let count = pending.len();
            rejected.clear();
            pending.retain(|name, item| {
                let mut candidate = accepted.clone();
                item.copy(stored, &mut candidate);
                match self.consider(&candidate) {
                    Ok(valid) => (accepted, config) = (candidate, valid),
                    Err(reason) => drop(rejected.insert(name.clone(), reason)),
                }
                rejected.contains_key(name)
            });
            if pending.len() == count {
                return Ok(Usable { stored: accepted, config, rejected });
            }
        }
    }

    /// As [`Self::usable`]. A rejected event target without previous values is included as one that
    /// cannot deliver, because it may work on other nodes, or once its settings are corrected.
    pub(crate) fn effective(&self, stored: &Stored, previous: &Stored) -> Result<Usable, String> {
        let mut usable = self.usable(stored, previous)?;
        let environment = self.environment.over(stored.as_variables());
        for section in stored.sections().filter(|section| section.subsystem.is_of_events()) {
            let (name, targets) = (section.name(), &mut usable.config.events);
            if usable.rejected.contains_key(&name) && targets.iter().all(|it| it.name != name) {
                targets.push(Target::invalid(&section, &environment));
            }
        }
        Ok(usable)
    }

    /// The configuration after a change from `before` to `after`. Fails if the change is invalid, but not for
    /// items that were invalid already and that it leaves alone.
    pub(crate) fn check_change(
        &self,
        before: &Stored,
        after: &Stored,
    ) -> Result<DynamicConfig, String> {
        let previous = self.usable(before, &Stored::default())?;
        if previous.rejected.is_empty() {
            return self.consider(after);
        }
        let Usable { config, rejected, .. } = self.usable(after, &previous.stored)?;
        let changed = differences(before, after);
        match rejected.into_iter().find(|(name, _)| changed.contains_key(name)) {
            Some((_, reason)) => Err(reason),
            None => Ok(config),
        }
    }
}
