//! Chooses the name under which each source is reported.

/// What a source could be called.
pub(crate) struct Names {
    /// The `NAME` of `[sources.NAME]`.
    pub(crate) table: String,
    pub(crate) queue: String,
}

/// Returns a distinct name for each source: that of its queue, unless another source shares it.
pub(crate) fn distinct(sources: &[Names]) -> Vec<String> {
    let is_kept = |name: &str| sources.iter().filter(|it| it.queue == name).count() == 1;

    let mut names = Vec::new();
    for source in sources {
        if is_kept(&source.queue) {
            names.push(source.queue.clone());
            continue;
        }

        // A table can have the name of another source's queue.
        let mut name = source.table.clone();
        while is_kept(&name) || names.contains(&name) {
            name.insert_str(0, "sources.");
        }
        names.push(name);
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_colliding_names_change_and_never_to_one_that_is_taken() {
        struct Case {
            queues: [&'static str; 3],
            expected: [&'static str; 3],
        }

        for Case { queues, expected } in [
            Case {
                queues: ["b", "a", "x"],
                expected: ["b", "a", "x"],
            },
            Case {
                queues: ["x", "x", "y"],
                expected: ["a", "b", "y"],
            },
            Case {
                queues: ["b", "b", "b"],
                expected: ["a", "b", "c"],
            },
            Case {
                queues: ["x", "x", "a"],
                expected: ["sources.a", "b", "a"],
            },
        ] {
            let sources = ["a", "b", "c"].into_iter().zip(queues);
            let sources = sources.map(|(table, queue)| Names {
                table: table.to_owned(),
                queue: queue.to_owned(),
            });
            assert_eq!(distinct(&sources.collect::<Vec<_>>()), expected);
        }
    }
}
