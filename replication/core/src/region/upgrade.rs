//! The format of a log, and the reasons to raise it without an operator.

use super::{Refused, Region};
use crate::format::Format;
use crate::id::{Origin, RegionName};

impl Region {
    /// Returns the format up to which this log may use features. It only rises.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Returns true if the defaults of [`Format::SAFE_DEFAULTS`] apply. In a new installation they do from the first event on,
    /// although its format rises only once all founders are heard.
    pub fn has_safe_defaults(&self) -> bool {
        self.format.max(self.born_with()) >= Format::SAFE_DEFAULTS
    }

    /// Returns true if no release before [`Format::SAFE_DEFAULTS`] has handed out events of this installation.
    pub fn began_with_safe_defaults(&self) -> bool {
        let mut lives = self.frontier().iter().map(|(life, _)| life);
        lives.any(|life| life.incarnation.founded_with() >= Format::SAFE_DEFAULTS)
    }

    fn born_with(&self) -> Format {
        self.identity.as_ref().map_or(Format::BASE, |identity| identity.born.founded_with())
    }

    pub(super) fn finalize(&mut self, format: Format) -> Result<(), Refused> {
        self.identity()?;
        self.format = self.format.max(format);
        self.retention.finalize(self.format);
        Ok(())
    }

    /// Returns the format that all founders are known to have been born with. No older release has run there.
    pub fn founded_with(&self) -> Format {
        let of = |founder: &RegionName| {
            let mut lives = self.origin().into_iter().chain(self.peers.keys());
            let life = lives.find(|life| life.region == *founder);
            life.map_or(Format::BASE, |life| life.incarnation.founded_with())
        };
        self.founders().iter().map(of).min().unwrap_or_default()
    }

    /// Returns true if this log takes over the format of another one. A log that was born or restored as an
    /// installation of its own must not finalize this one. A guest has its format from the members.
    pub fn follows_format_of(&self, life: &Origin) -> bool {
        !self.is_member() || self.admits(life) || life.incarnation.is_of_guest()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::aggregate::Definition;
    use crate::declared::Declare;
    use crate::sample::{accept, at, born, cut, import, life, name, origin};
    use crate::{Command, Digest, Incarnation};

    fn hear(region: &mut Region, origin: Origin) {
        accept(region, &import(0, Vec::new(), vec![Digest::new(origin, at(1), cut(&[]))]));
    }

    #[test]
    fn the_format_only_rises_and_survives_a_checkpoint_and_a_renewal() {
        let mut region = born("eu");
        accept(&mut region, &Command::Finalize { format: Format(3) });
        accept(&mut region, &Command::Finalize { format: Format::BASE });
        accept(&mut region, &Command::Renew { incarnation: Incarnation::of_guest(1) });
        let loaded = Region::decode_checkpoint(region.encode_checkpoint()).unwrap();
        assert_eq!((loaded.format(), loaded.position()), (Format(3), 0));
    }

    #[test]
    fn an_installation_is_new_once_every_founder_is_known_to_be() {
        let new = |region| life(region, Incarnation::of_founder(7, Format(3)).0);
        for (other, format) in [(new("us"), Format(3)), (origin("us"), Format::BASE)] {
            let mut region = Region::new();
            let members = vec![name("eu"), name("us")];
            accept(
                &mut region,
                &Command::Genesis { origin: new("eu"), members, shards: 1, secret: None },
            );
            assert_eq!(region.founded_with(), Format::BASE);
            hear(&mut region, other);
            assert_eq!(region.founded_with(), format);
        }
    }

    #[test]
    fn a_stranger_finalizes_no_member() {
        let mut region = born("eu");
        hear(&mut region, origin("us"));
        assert!(region.follows_format_of(&origin("us")));
        for stranger in [Incarnation::of_founder(7, Format(3)), Incarnation::of_restorer(7)] {
            assert!(!region.follows_format_of(&life("us", stranger.0)));
        }
    }

    #[test]
    fn a_stored_definition_that_earlier_releases_ignored_stays_ignored() {
        let read = |json: &serde_json::Value| {
            Definition::read("$definition-c", Definition::EVENT_TYPE, json.to_string().as_bytes())
                .ok()
        };
        for (statement, is_new) in [
            ("n += 4.99", true),
            ("n += 1.0", true),
            ("n += $[1e0]", true),
            ("n += 9223372036854775808", true),
            ("n += 007", false),
            (r#"n += $[0].a1 when @type == "1.5""#, false),
        ] {
            let json = json!({"category": "c", "version": 1, "fields": {"n": "pn-counter"}, "on": {"E": [statement]}});
            let definition = Definition::from_json(&json).expect(statement);
            assert_eq!(read(&json).is_none(), is_new, "{statement}");
            assert_eq!(definition.to_json() != json, is_new, "{statement}");
            assert_eq!(read(&definition.to_json()), Some(definition));
        }
    }
}
