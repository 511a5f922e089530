//! Residency rules of an import. They are set before the first event, because they cover new events only.
//!
//! An event gets its holders from the rule here. The import compares them with the holders of its line.

use std::collections::BTreeMap;

use anabranch_client::Client;
use anabranch_client::ResidencyError::{Refused, Unknown};
use anabranch_core::residency::{Holders, Rule};
use anabranch_core::{Context, RegionName};
use anyhow::{Context as _, Result, ensure};

use super::earlier::Earlier;
use super::own::{Fate, Own, category_of, written};
use super::replay::{Checked, Step};
use super::{Options, Remark, Remarks};
use crate::errors::explain;
use crate::history::Entry;
use crate::residency::Rules;

/// Adds a line to `rules` if it sets or removes one. Its regions are renamed.
pub fn note(rules: &mut Rules, entry: &Entry, own: &Own) -> Result<(), String> {
    if Fate::of(entry) == Fate::Residency {
        rules.take(rule_in(entry, own).map_err(|wrong| wrong.to_string())?, written(entry));
    }
    Ok(())
}

fn rule_in(entry: &Entry, own: &Own) -> Result<Rule> {
    let mut rule = Rule::read(&entry.stream, &entry.kind, &entry.payload)?;
    rule.holders = rule.holders.map(|old| renamed(&old, own)).transpose()?;
    Ok(rule)
}

fn renamed(old: &Holders, own: &Own) -> Result<Holders> {
    let new = old.names().map(|name| RegionName::new(own.region_for(name)));
    Ok(Holders::new(new.collect::<Result<Vec<_>, _>>()?)?)
}

/// New lines of a category, by their holders: the first line, and their number.
type Lines = BTreeMap<Holders, (u64, u64)>;

/// Rules of the importing region, before and after it has got those of a file.
pub struct Plan {
    region: RegionName,
    before: Rules,
    after: Rules,
    /// True if the region or the file has a rule.
    pub has_rules: bool,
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
        let before = Rules::in_force(client).await?;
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
        options: &Options,
        file: &Checked,
        own: &mut Own,
        earlier: &Earlier,
        remarks: &Remarks,
    ) -> Result<bool> {
        let mut has_resident = false;
        let mut new = BTreeMap::<String, Lines>::new();
        let mut first_problem = None;
        let mut entries = file.open();
        while let Some(entry) = entries.next().transpose()? {
            let name = category_of(&entry).to_owned();
            let rule = self.after.covering(&name).map(|(_, holders)| holders);
            has_resident |= rule.is_some() || entry.holders.is_some();
            if options.skip_withheld && rule.is_some_and(|holders| !holders.contains(&self.region))
            {
                own.excluded.insert(name.clone());
            }
            let held_in = entry.holders.as_ref().map(|old| renamed(old, own)).transpose()?;
            if !options.widen_holders
                && held_in.as_ref().is_some_and(|old| !self.after.confine(&name, old))
            {
                own.confined.insert(entry.stream.clone());
            }
            if !options.appends(&entry) || earlier.is_left_out(&entry) {
                continue;
            }
            let mut step = Step::alone(entry);
            earlier.recall(&mut step);
            if step.is_stored {
                continue;
            }
            if first_problem.is_none() && !own.is_excluded(&step.entry) {
                first_problem =
                    self.problem(options, &step.entry).map(|problem| entries.bad_line(problem));
            }
            // Excluded lines count too: the export of their new holder may lack them.
            if let Some(holders) = held_in {
                new.entry(name).or_default().entry(holders).or_insert((step.entry.line, 0)).1 += 1;
            }
        }
        if !options.widen_holders {
            self.refuse_wider(&new, remarks)?;
        }
        if let Some(problem) = first_problem {
            return Err(problem.into());
        }
        self.name_differences(&new, own, remarks);
        Ok(has_resident)
    }

    /// Fails if a payload would reach a further region. Names each such category, with a rule that fits its lines.
    fn refuse_wider(&self, new: &BTreeMap<String, Lines>, remarks: &Remarks) -> Result<()> {
        let mut fits = true;
        for (name, lines) in new {
            let wider = lines.iter().find(|(old, _)| !self.after.confine(name, old));
            let Some((old, (line, _))) = wider else { continue };
            let remedy = match lines.keys().try_fold(old.clone(), |all, one| all.intersection(one))
            {
                Some(common) => format!(
                    "run `anabranch residency set {name} {common} --keep-existing`, and import the file in {common}"
                ),
                None => {
                    format!("no region held all lines of {name}, so split the file by its holders")
                }
            };
            let now = self.reach(name);
            let problem = format!("was held in {old}, and would now reach {now}; {remedy}");
            remarks.tell(Remark::Refused { line: *line, problem });
            fits = false;
        }
        ensure!(
            fits,
            "nothing was imported. To give payloads other holders, use --map-region or --widen-holders"
        );
        Ok(())
    }

    fn name_differences(&self, new: &BTreeMap<String, Lines>, own: &Own, remarks: &Remarks) {
        for name in &own.excluded {
            remarks.note(&format!("{name} is left out; import it in {}", self.reach(name)));
        }
        for (name, lines) in new.iter().filter(|(name, _)| !own.excluded.contains(*name)) {
            let now = self.reach(name);
            for (old, (_, count)) in lines.iter().filter(|(old, _)| old.as_str() != now) {
                remarks.count(
                    *count,
                    &format!("events of {name} were held in {old}, and go to {now}"),
                );
            }
        }
    }

    /// Names the regions that get the new payloads of a category.
    fn reach(&self, name: &str) -> &str {
        self.after.covering(name).map_or("all regions", |(_, holders)| holders.as_str())
    }

    fn problem(&self, options: &Options, entry: &Entry) -> Option<String> {
        let name = category_of(entry);
        let (_, holders) = self.after.covering(name)?;
        if !holders.contains(&self.region) {
            return Some(format!(
                "data: {name} is held in {holders}, not in {}; import the file there, or use --map-region or --skip-withheld",
                self.region
            ));
        }
        (entry.id.is_none() && !options.hashed_ids).then(|| {
            format!(
                "id: is missing, and {name} is held in {holders}. The id would be a hash of the data, with which \
                 other regions could confirm a guess; give such lines ids, or pass --hashed-ids"
            )
        })
    }

    /// Sets the rules that this installation has lost. The replay lists the events of one that is refused.
    pub async fn set_again(&self, client: &Client, remarks: &mut Remarks) -> Result<()> {
        for (name, holders, _) in self.after.iter().filter(|(name, ..)| !self.before.has(name)) {
            // It had accepted the existing events before.
            match client.set_residency(name, holders.names()).keep_existing(true).await {
                Ok(_) => remarks.note(&format!("{name} is held in {holders}")),
                Err(Refused(error)) => {
                    remarks.lose(&format!("the residency rule {name} {holders}: {error}"))
                }
                Err(Unknown(error)) => return Err(explain(error)),
            }
        }
        Ok(())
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
    format!("first choose its holders with `anabranch residency set '{name}' REGIONS`")
}
