//! Tokenizer for script commands. A word is bare, quoted, or a repetition such as `"x"*70000`.

/// The words of one command line, consumed from left to right.
pub(crate) struct Tokenizer {
    words: std::vec::IntoIter<String>,
}

impl Tokenizer {
    pub(crate) fn new(line: &str) -> Self {
        let mut words = Vec::new();
        let mut rest = line.trim();
        while !rest.is_empty() {
            let (word, after) = match rest.strip_prefix('"') {
                Some(quoted) => {
                    let (text, after) = quoted.split_once('"').expect("quotes are closed");
                    match after.strip_prefix('*') {
                        Some(times) => {
                            let (times, after) = times.split_once(' ').unwrap_or((times, ""));
                            (text.repeat(times.parse().expect("a repetition count")), after)
                        }
                        None => (text.to_owned(), after),
                    }
                }
                None => {
                    let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
                    (word.to_owned(), after)
                }
            };
            words.push(word);
            rest = after.trim_start();
        }
        Self { words: words.into_iter() }
    }

    /// Returns the next word. Panics if there is none.
    pub(crate) fn word(&mut self) -> String {
        self.words.next().expect("the command has another word")
    }

    /// Consumes the next word and asserts that it is `word`.
    pub(crate) fn expect(&mut self, word: &str) {
        assert_eq!(self.word(), word);
    }

    /// Consumes the next word if it is `word`, and returns whether it did.
    pub(crate) fn skip_if(&mut self, word: &str) -> bool {
        let matched = self.words.as_slice().first().is_some_and(|next| next == word);
        if matched {
            self.words.next();
        }
        matched
    }

    /// Consumes and returns the words before `end`, or all remaining ones. `end` is consumed too.
    pub(crate) fn until(&mut self, end: &str) -> Vec<String> {
        self.words.by_ref().take_while(|word| word != end).collect()
    }

    /// Asserts that no words are left.
    pub(crate) fn finish(mut self) {
        assert_eq!(self.words.next(), None, "unexpected trailing word");
    }
}
