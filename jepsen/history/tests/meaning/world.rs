//! Regions that write to one stream, exchange events, and fold them with the product's code.

use std::sync::Arc;

use anabranch_core::aggregate::{
    Catalog, Definition, Input, Operation, Operations, Origins, State,
};
use anabranch_core::codec::Reader;
use anabranch_core::{Context, Dot, Incarnation, Origin, RegionName, Seq, ShardId, Stamp};
use anabranch_history::meaning::{self, Cut, Event, Policy};
use serde_json::{Value as Json, json};

/// Names of the regions, in the order of their origins.
pub const NAMES: [&str; 4] = ["asia", "eu", "sa", "us"];
pub const DECLARED: &str = "DefinitionDeclared";
pub const DELETED: &str = "$stream-deleted";

/// Request of a client, before a region prepares it.
#[derive(Debug, Clone)]
pub struct Request {
    pub id: u128,
    pub operations: Vec<Json>,
    pub observed: Option<Cut>,
}

pub struct Region {
    /// Events in the order of their arrival.
    pub log: Vec<Event>,
    /// Each frontier that the region has had.
    pub cuts: Vec<Cut>,
    pub definition: Arc<Definition>,
    catalog: Catalog,
    state: State,
    origins: Origins,
    /// Events that each region is known to hold.
    known: Vec<Context>,
}

pub struct World {
    pub regions: Vec<Region>,
}

fn origin(rank: usize) -> Origin {
    let region = RegionName::new(NAMES[rank]).unwrap();
    Origin { region, incarnation: Incarnation(1), shard: ShardId(0) }
}

fn dot(event: &Event) -> Dot {
    Dot { origin: origin(event.origin), seq: Seq(event.seq) }
}

fn context(cut: &[u64]) -> Context {
    let mut context = Context::new();
    cut.iter().enumerate().for_each(|(rank, seq)| context.advance(&origin(rank), Seq(*seq)));
    context
}

impl World {
    /// Returns regions that all hold this definition.
    pub fn new(regions: usize, json: Json) -> Self {
        let definition = Arc::new(Definition::from_json(&json).unwrap());
        let region = |_| Region {
            log: Vec::new(),
            cuts: vec![vec![0; regions].into()],
            catalog: Catalog::default(),
            state: State::new(&definition),
            definition: Arc::clone(&definition),
            origins: Origins::default(),
            known: vec![Context::new(); regions],
        };
        let mut world = Self { regions: (0..regions).map(region).collect() };
        world.write(0, 0, Event { kind: DECLARED.into(), payload: json, ..Event::default() });
        world.heal();
        world
    }

    /// Writes an event in a region, `ticks` after the latest event there.
    pub fn write(&mut self, at: usize, ticks: u64, event: Event) {
        let region = &mut self.regions[at];
        let held = region.frontier().clone();
        let stamp = region.log.iter().map(|one| one.stamp).max().unwrap_or(0) + 1 + ticks;
        let name = NAMES[at].to_owned();
        region.take(Event { origin: at, region: name, seq: held[at] + 1, stamp, held, ..event });
    }

    /// Prepares a request in a region and writes it. Returns false if the region refuses it.
    pub fn operate(&mut self, at: usize, ticks: u64, request: &Request) -> bool {
        let Region { state, definition, .. } = &self.regions[at];
        let prepare = |json: &Json| {
            let mut json = json.clone().into();
            state.place(definition, &mut json).ok()?;
            Operation::from_json(&json).ok().filter(|one| one.check(definition).is_ok())
        };
        let operations: Option<Vec<_>> = request.operations.iter().map(prepare).collect();
        let Some(operations) = operations else { return false };
        let is_marked = operations.iter().any(|one| one.action.is_about_rights());
        let sent = Operations { operations, observed: request.observed.as_deref().map(context) };
        let event = Event {
            request: request.id,
            observed: request.observed.clone(),
            kind: if is_marked { "$rights" } else { "$operations" }.into(),
            is_marked,
            payload: serde_json::from_str(&sent.to_json()).unwrap(),
            ..Event::default()
        };
        self.write(at, ticks, event);
        true
    }

    /// Gives a region up to `most` events that it lacks, in the order of another region's log.
    pub fn deliver(&mut self, from: usize, to: usize, most: usize) {
        let held = self.regions[to].frontier().clone();
        let lacking = self.regions[from].log.iter().filter(|one| one.seq > held[one.origin]);
        let lacking: Vec<Event> = lacking.take(most).cloned().collect();
        lacking.into_iter().for_each(|event| self.regions[to].take(event));
    }

    /// Gives every region all events.
    pub fn heal(&mut self) {
        let others = 1..self.regions.len();
        others.clone().for_each(|from| self.deliver(from, 0, usize::MAX));
        others.for_each(|to| self.deliver(0, to, usize::MAX));
    }
}

impl Region {
    pub fn frontier(&self) -> &Cut {
        self.cuts.last().unwrap()
    }

    /// Returns the aggregate as the product shows it.
    pub fn shown(&self) -> Json {
        let fields = self.state.value(&self.definition);
        fields.iter().map(|(name, value)| (name.clone(), value.rounded())).collect()
    }

    /// Compares the product's aggregate with the model's.
    pub fn check(&self) -> Result<(), String> {
        let (declarations, events): (Vec<_>, Vec<_>) =
            self.log.iter().cloned().partition(|event| event.kind == DECLARED);
        let definition = meaning::Definition::in_force(&declarations).unwrap();
        meaning::check(&definition, Policy::KeepAll, &events, &self.shown())
    }

    /// Returns the log, one event a line.
    pub fn story(&self) -> String {
        let line = |event: &Event| {
            let Event { region, seq, stamp, held, observed, request, kind, payload, .. } = event;
            let payload =
                if kind == DECLARED { json!(payload["version"]) } else { payload.clone() };
            format!(
                "{region}:{seq} at {stamp}, held {held:?}, observed {observed:?}, id {request:x}: {kind} {payload}\n"
            )
        };
        self.log.iter().map(line).collect()
    }

    /// Drops the records that are no longer needed, saves the state, and loads it again.
    pub fn restart(&mut self) {
        self.state.settle(&self.definition, &self.stable());
        let mut bytes = Vec::new();
        self.state.encode(&mut bytes);
        let reader = Reader::new(bytes.into());
        self.state = State::decode(&self.definition, reader, &mut self.origins).unwrap();
    }

    fn stable(&self) -> Context {
        self.known.iter().fold(self.known[0].clone(), |stable, known| stable.meet(known))
    }

    fn take(&mut self, event: Event) {
        let mut frontier = self.frontier().to_vec();
        frontier[event.origin] = event.seq;
        self.cuts.push(frontier.into());
        self.log.push(event.clone());
        if event.kind == DECLARED {
            let payload = event.payload.to_string();
            let stamp = Stamp(event.stamp);
            let taken = self.catalog.take(
                dot(&event),
                stamp,
                "$definition-c",
                DECLARED,
                payload.as_bytes(),
            );
            taken.unwrap();
            self.definition = Arc::clone(self.catalog.of("c").unwrap());
        }
        let is_retry = self.log.iter().filter(|one| one.request == event.request).count() > 1;
        if [DECLARED, DELETED].contains(&&*event.kind) || (is_retry && self.is_deleted(&event)) {
            self.state = State::new(&self.definition);
            self.known.fill(Context::new());
            self.log.clone().iter().for_each(|event| self.fold(event));
        } else {
            self.fold(&event);
        }
    }

    /// Returns true if a deletion has seen the event, or a twin of it.
    fn is_deleted(&self, event: &Event) -> bool {
        let copies = self.log.iter().filter(|one| one.request == event.request);
        let mut copies = copies.filter(|one| !one.held(event) && !event.held(one));
        copies.any(|copy| self.log.iter().any(|by| by.kind == DELETED && by.held(copy)))
    }

    fn fold(&mut self, event: &Event) {
        let held = context(&event.held);
        let payload = event.payload.to_string();
        let input = Input {
            dot: &dot(event),
            stamp: Stamp(event.stamp),
            held: &held,
            identity: event.request,
            stream: "c-1",
            kind: &event.kind,
            payload: payload.as_bytes(),
            happened: Default::default(),
            is_marked: event.is_marked,
        };
        let stable = self.stable();
        let is_deleted = self.is_deleted(event);
        match &*event.kind {
            DECLARED => {}
            _ if event.is_marked && (is_deleted || event.kind == DELETED) => {
                self.state.apply_deleted(&self.definition, &input, &stable);
            }
            _ if is_deleted || event.kind == DELETED => self.state.skip(1),
            _ => drop(self.state.apply(&self.definition, &input, &stable, &mut self.origins)),
        }
        self.known[event.origin] = held;
        self.known[event.origin].advance(&origin(event.origin), Seq(event.seq));
    }
}
