//! Makes many runs: each seed in its own process, several at the same time.

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use rustix::process::Signal;

use crate::corpus::Job;
use crate::coverage::{Coverage, Gaps};
use crate::outcome::Outcome;
use crate::still;

/// Distance between runs that are made twice, so that both runs can be compared.
const TWICE_EVERY: usize = 10;
/// Largest number of seeds that are added to fill gaps, and of those that are looked at for each one.
const ADDED_MAX: u64 = 300;
const SEARCHED_MAX: u64 = 100_000;
/// Number of runs between two lines of progress, where no bar can be drawn.
const LINE_EVERY: u64 = 10;

/// Plan for many runs.
#[derive(Debug, Clone)]
pub struct Campaign {
    /// Runs that are made first.
    pub first: Vec<Job>,
    /// Seeds that are run after that, one after the other.
    pub then: std::ops::Range<u64>,
    /// Gaps of the coverage that further seeds should fill.
    pub fills: Option<Gaps>,
    /// Settings that the later runs share: everything except the seed.
    pub like: Job,
    /// Number of runs at the same time.
    pub jobs: usize,
    /// Time after which no new run begins.
    pub until: Option<Duration>,
    /// Known bugs that are put back.
    pub planted: Vec<String>,
    /// Folder for the pages that show failed runs.
    pub pages: PathBuf,
    /// True if the campaign ends at the first run that breaks a law.
    pub first_only: bool,
    /// True if progress is shown.
    pub progress: bool,
}

/// Run that failed.
#[derive(Debug, Clone)]
pub struct Failure {
    /// Settings of the run.
    pub job: Job,
    /// Description of the failure.
    pub words: String,
    /// Laws that were broken, if the run got as far as the checks.
    pub laws: Vec<String>,
    /// Smallest parts of the history that show the failure.
    pub excerpt: String,
    /// True if the simulation itself failed, so that the run says nothing about the code under test.
    pub is_inconclusive: bool,
}

/// Results of all runs.
#[derive(Debug, Default)]
pub struct Tally {
    /// Coverage of all runs.
    pub coverage: Coverage,
    /// Failed runs, by seed.
    pub failures: Vec<Failure>,
    /// Real time that the runs took.
    pub took: Duration,
}

/// Reason why a run has no outcome.
enum NoOutcome {
    /// The code under test has ended the process, in this way.
    Crashed(String),
    /// The run did not start or was broken off, with these last lines.
    NotRun(String),
}

struct Queue {
    waiting: VecDeque<Job>,
    then: std::ops::Range<u64>,
    made: usize,
    /// Number of seeds that were added to fill gaps.
    added: u64,
}

struct Shared {
    campaign: Campaign,
    began: Instant,
    queue: Mutex<Queue>,
    tally: Mutex<Tally>,
    progress: Option<ProgressBar>,
}

impl Campaign {
    /// Makes all runs.
    ///
    /// # Errors
    /// A process could not be started.
    pub fn run(self) -> anyhow::Result<Tally> {
        let runs = match self.until {
            Some(_) => 0,
            None => self.first.len() as u64 + (self.then.end - self.then.start),
        };
        let style = ProgressStyle::with_template(match runs {
            0 => "simulating {msg} {elapsed}",
            _ => "simulating [{bar:30}] {percent:>3}% {msg} {elapsed}",
        })?;
        let progress =
            self.progress.then(|| ProgressBar::new(runs).with_style(style.progress_chars("=> ")));
        let waiting = self.first.iter().cloned().collect();
        let queue = Queue { waiting, then: self.then.clone(), made: 0, added: 0 };
        let jobs = self.jobs.max(1);
        let shared = Arc::new(Shared {
            campaign: self,
            began: Instant::now(),
            queue: Mutex::new(queue),
            tally: Mutex::default(),
            progress,
        });
        let workers: Vec<_> = (0..jobs)
            .map(|_| {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || shared.work())
            })
            .collect();
        for worker in workers {
            worker.join().expect("workers do not panic")?;
        }
        let mut tally = std::mem::take(&mut *shared.tally.lock());
        tally.failures.sort_by_key(|failure| failure.job.seed);
        tally.took = shared.began.elapsed();
        Ok(tally)
    }
}

impl Shared {
    fn work(&self) -> anyhow::Result<()> {
        while let Some((job, twice)) = self.next() {
            let ended = self.child(&job)?;
            let again = if twice && ended.is_ok() { self.child(&job)?.ok() } else { None };
            self.count(&job, ended, again);
        }
        Ok(())
    }

    fn next(&self) -> Option<(Job, bool)> {
        let Campaign { until, first_only, like, fills, .. } = &self.campaign;
        if until.is_some_and(|until| self.began.elapsed() >= until)
            || (*first_only && !self.tally.lock().failures.is_empty())
        {
            return None;
        }
        let mut queue = self.queue.lock();
        let is_over = queue.waiting.is_empty() && queue.then.is_empty();
        if let Some(gaps) = fills.filter(|_| is_over && queue.added < ADDED_MAX) {
            let coverage = self.tally.lock().coverage.clone();
            let seeds = queue.then.end..queue.then.end + SEARCHED_MAX;
            let seed = coverage.seed_to_fill(gaps, like, seeds)?;
            queue.then = seed..seed + 1;
            queue.added += 1;
        }
        let job = queue
            .waiting
            .pop_front()
            .or_else(|| Some(Job { seed: queue.then.next()?, ..like.clone() }))?;
        queue.made += 1;
        Some((job, queue.made % TWICE_EVERY == 1 && !first_only))
    }

    /// Makes one run in its own process.
    fn child(&self, job: &Job) -> anyhow::Result<Result<Outcome, NoOutcome>> {
        let mut command = still::this_program(job.seed)?;
        command.args(["--json", "--seed", &job.seed.to_string()]);
        command.args(["--seconds", &job.seconds.to_string()]);
        command.args(job.choice.arguments());
        for bug in &self.campaign.planted {
            command.args(["--plant", bug]);
        }
        command.arg("--pages").arg(&self.campaign.pages);
        let child = command.stdin(Stdio::null()).output().context("start a simulation")?;
        let said = String::from_utf8_lossy(&child.stdout);
        let outcome = said.lines().last().and_then(|line| serde_json::from_str(line).ok());
        if still::went_round(child.status) {
            let words = "the run does not end: some code loops without ever waiting";
            return Ok(Err(NoOutcome::Crashed(words.to_owned())));
        }
        let error = String::from_utf8_lossy(&child.stderr);
        let last: Vec<&str> = error.lines().rev().take(3).collect();
        let words = last.into_iter().rev().collect::<Vec<_>>().join(" / ");
        let words = format!("{words} ({})", child.status);
        // A panic in a task can cause a second one while its runtime ends, and Rust then aborts.
        if child.status.signal() == Some(Signal::ABORT.as_raw()) {
            return Ok(Err(NoOutcome::Crashed(format!("the run was aborted: {words}"))));
        }
        Ok(outcome.ok_or(NoOutcome::NotRun(words)))
    }

    /// Adds a run to the tally. `again` is the outcome of the second run with the same seed.
    fn count(&self, job: &Job, ended: Result<Outcome, NoOutcome>, again: Option<Outcome>) {
        let mut tally = self.tally.lock();
        let mut failure = None;
        match &ended {
            Ok(outcome) => {
                tally.coverage.add(outcome);
                if let Some(first) = outcome.broken.first() {
                    let laws = outcome.broken.iter().map(|broken| broken.law.clone()).collect();
                    failure = Some((format!("{}: {}", first.law, first.words), laws));
                }
            }
            Err(NoOutcome::Crashed(words)) => failure = Some((words.clone(), Vec::new())),
            Err(NoOutcome::NotRun(words)) => {
                failure = Some((format!("the simulation itself failed: {words}"), Vec::new()));
            }
        }
        if let (Ok(one), Some(other)) = (&ended, &again) {
            tally.coverage.twice += 1;
            if one != other {
                let one = &one.fingerprint;
                let other = &other.fingerprint;
                let words = format!("two runs of the same seed differ: {one} and {other}");
                failure = Some((words, vec!["determinism".to_owned()]));
            }
        }
        if let Some((words, laws)) = failure {
            let seed = job.seed;
            let line = format!("seed {seed}: {words}");
            match &self.progress {
                Some(progress) => progress.suspend(|| eprintln!("{line}")),
                None => eprintln!("{line}"),
            }
            let is_inconclusive = matches!(ended, Err(NoOutcome::NotRun(_)));
            let excerpt = ended.map(|outcome| outcome.excerpt).unwrap_or_default();
            tally.failures.push(Failure {
                job: job.clone(),
                words,
                laws,
                excerpt,
                is_inconclusive,
            });
        }
        let Some(progress) = &self.progress else { return };
        let failures = tally.failures.len();
        let simulated = tally.coverage.simulated.as_secs();
        progress.inc(1);
        progress.set_message(format!("{simulated} s simulated, {failures} failed"));
        if progress.is_hidden() && progress.position().is_multiple_of(LINE_EVERY) {
            eprintln!("simulating: {} runs, {}", progress.position(), progress.message());
        }
    }
}

impl Tally {
    /// Returns the number of runs that broke each law.
    pub fn laws(&self) -> BTreeMap<&str, usize> {
        let mut laws = BTreeMap::new();
        for law in self.failures.iter().flat_map(|failure| &failure.laws) {
            *laws.entry(law.as_str()).or_default() += 1;
        }
        laws
    }
}
