//! Residency rules of an import. They are set before the first event, because they cover new events only.

use anabranch_client::Client;
use anabranch_client::ResidencyError::{Refused, Unknown};
use anabranch_core::event::category;
use anabranch_core::residency::{Holders, Rule};
use anabranch_core::{Context, RegionName};
use anyhow::{Context as _, Result, ensure};

use super::earlier::Earlier;
use super::own::{Fate, Own, category_of, written};
use super::replay::{Checked, Step};
use super::{Args, Remarks};
use crate::commands::connect::explain;
use crate::commands::residency::rules::Rules;
use crate::history::Entry;

/// Adds a line to `rules` if it sets or removes one. Its regions are renamed.
pub fn note(rules: &mut Rules, entry: &Entry, own: &Own) -> Result<(), String> {
    if Fate::of(entry) == Fate::Residency {
        rules.take(rule_in(entry, own).map_err(|wrong| wrong.to_string())?, written(entry));
    }
    Ok(())
}

fn rule_in(entry: &Entry, own: &Own) -> Result<Rule> {
    let mut rule = Rule::read(&entry.stream, &entry.kind, &entry.payload)?;
    if let Some(old) = &rule.holders {
        let new = old.names().map(|name| RegionName::new(own.region_for(name)));
        rule.holders = Some(Holders::new(new.collect::<Result<Vec<_>, _>>()?)?);
    }
    Ok(rule)
}

/// Rules of the importing region, before and after it has got those of a file.
pub struct Plan {
    region: RegionName,
    before: Rules,
    after: Rules,
    has_rules: bool,
}

impl Plan {
    /// Adds the rules of a file to those here. A rule here stays, and so does the removal of one that is `held`.
    pub async fn new(
        client: &Client,
        region: RegionName,
        held: &Context,
        of_file: &Rules,
        remarks: &Remarks,
    ) -> Result<Self> {
        let before = Rules::of(client).await?;
        let mut after = before.clone();
        for (name, holders, written) in of_file.iter() {
            let is_known = written.as_ref().is_some_and(|(_, dot)| held.covers_dot(dot));
            if !is_known && !before.has(name) {
                after
                    .take(Rule { category: name.to_owned(), holders: Some(holders.clone()) }, None);
            }
            let Some((rule, here)) = before.covering(name) else { continue };
            ensure!(
                after.confine(name, here),
                "the file gives {name} to {holders}, but the residency rule {rule} keeps it in {here}; {}",
                choose(name)
            );
            if rule == name && here != holders {
                remarks.note(&format!("{name} keeps its holders {here}; the file has {holders}"));
            }
        }
        let has_rules = !after.is_empty() || !of_file.is_empty();
        Ok(Self { region, before, after, has_rules })
    }

    /// Fails for a new line that this region must not append. Returns true if the file has resident events.
    ///
    /// With `--skip-withheld`, tells `own` the categories that are left to their holders.
    pub fn check(
        &self,
        args: &Args,
        file: &Checked,
        own: &mut Own,
        earlier: &Earlier,
    ) -> Result<bool> {
        let mut has_resident = false;
        let mut then = Rules::default();
        let mut entries = file.open();
        while self.has_rules
            && let Some(entry) = entries.next().transpose()?
        {
            note(&mut then, &entry, own).map_err(|problem| entries.bad_line(problem))?;
            let rule = self.after.covering(category_of(&entry));
            has_resident |= rule.is_some();
            if args.skip_withheld
                && rule.is_some_and(|(_, holders)| !holders.contains(&self.region))
            {
                own.excluded.insert(category_of(&entry).to_owned());
                continue;
            }
            if !args.appends(&entry) || earlier.is_left_out(&entry) {
                continue;
            }
            let mut step = Step::alone(entry);
            earlier.recall(&mut step);
            if let Some(problem) = self.problem(args, &step, &then) {
                return Err(entries.bad_line(problem).into());
            }
        }
        Ok(has_resident)
    }

    /// `then` has the rules under which the event was first written.
    fn problem(&self, args: &Args, step: &Step, then: &Rules) -> Option<String> {
        let Entry { stream, id, .. } = &step.entry;
        let name = category(stream);
        if let Some((rule, holders)) = then.covering(stream) {
            let is_chosen = self.after.covering(stream).is_some_and(|(counts, _)| {
                [rule, name].contains(&counts) && self.before.has(counts)
            });
            if !is_chosen && !self.after.confine(stream, holders) {
                return Some(format!(
                    "data: was held in {holders}, and would now reach other regions; {}",
                    choose(name)
                ));
            }
        }
        let (_, holders) = self.after.covering(stream)?;
        if !holders.contains(&self.region) {
            return Some(format!(
                "data: {name} is held in {holders}, not in {}; import the file there, or use --map-region or --skip-withheld",
                self.region
            ));
        }
        (id.is_none() && !step.is_stored && !args.hashed_ids).then(|| {
            format!(
                "id: is missing, and {name} is held in {holders}. The id would be a hash of the data, with which \
                 other regions could confirm a guess; give such lines ids, or pass --hashed-ids"
            )
        })
    }

    /// Sets the rules that are new here.
    pub async fn set(&self, client: &Client, remarks: &Remarks) -> Result<()> {
        for (name, holders, _) in self.after.iter().filter(|(name, ..)| !self.before.has(name)) {
            let set = client.set_residency(name, holders.names()).await;
            set.map_err(|(Refused(error) | Unknown(error))| explain(error)).with_context(|| {
                format!(
                    "no event was imported, because {name} cannot be held in {holders}; use --map-region, or {}",
                    choose(name)
                )
            })?;
            remarks.note(&format!("{name} is held in {holders}"));
        }
        Ok(())
    }
}

fn choose(name: &str) -> String {
    format!("first choose its holders with `anabranch residency set {name} REGIONS`")
}
