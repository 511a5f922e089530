//! Values for partitions, grouped as Kafka's messages group them.

/// Entries for partitions, by topic, in the order of a message.
pub type ByTopic<T> = Vec<(String, Vec<(i32, T)>)>;

/// Replaces the entry of each partition.
pub fn map<T, U>(topics: ByTopic<T>, mut each: impl FnMut(&str, i32, T) -> U) -> ByTopic<U> {
    let topic = |(topic, partitions): (String, Vec<(i32, T)>)| {
        let partitions = partitions
            .into_iter()
            .map(|(partition, one)| (partition, each(&topic, partition, one)))
            .collect();
        (topic, partitions)
    };
    topics.into_iter().map(topic).collect()
}

/// Returns the entries of all partitions.
pub fn entries<T>(topics: &ByTopic<T>) -> impl Iterator<Item = &T> {
    topics.iter().flat_map(|(_, partitions)| partitions).map(|(_, one)| one)
}
