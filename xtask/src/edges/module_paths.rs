//! Finds the names in the crate root that a Rust file refers to, by resolving its `crate::` and
//! `super::` paths.

/// Keywords that start an item. Unlike a field or a match arm, an item does not end at a comma.
const ITEM_KEYWORDS: [&str; 9] =
    ["fn", "impl", "struct", "enum", "trait", "type", "const", "static", "use"];
const CFG_TEST: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];

/// What [`scan`] found in one file.
#[derive(Default)]
pub(super) struct Scan<'a> {
    /// The line and the first segment of each resolved path outside `#[cfg(test)]` code.
    pub(super) top_level_uses: Vec<(usize, &'a str)>,
    /// The full paths of the modules that the file declares as `#[cfg(test)] mod name;`.
    pub(super) test_modules: Vec<Vec<&'a str>>,
}

/// Scans `code`, the file of `module` without its comments and literals.
pub(super) fn scan<'a>(code: &'a str, module: &[&'a str]) -> Scan<'a> {
    let (lines, tokens) = tokenize(code).into_iter().unzip();
    let mut scanner = Scanner { lines, tokens, at: 0, scan: Scan::default() };
    scanner.block(module);
    scanner.scan
}

/// Splits code into words, `::` and single punctuation characters, each with its line number.
fn tokenize(code: &str) -> Vec<(usize, &str)> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    for (index, line) in code.lines().enumerate() {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let length = match is_word(first) {
                true => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
                false if rest.starts_with("::") => 2,
                false => first.len_utf8(),
            };
            tokens.push((index + 1, &rest[..length]));
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

struct Scanner<'a> {
    tokens: Vec<&'a str>,
    /// The line of each token.
    lines: Vec<usize>,
    /// The index of the next token.
    at: usize,
    scan: Scan<'a>,
}

impl<'a> Scanner<'a> {
    fn rest(&self) -> &[&'a str] {
        &self.tokens[self.at..]
    }

    /// Consumes the next token if it is `token`.
    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.rest().first() == Some(&token);
        self.at += usize::from(is_next);
        is_next
    }

    /// Scans code in `module` through the closing brace of the current block, or to the end.
    fn block(&mut self, module: &[&'a str]) {
        while !self.rest().is_empty() && !self.eat("}") {
            match *self.rest() {
                _ if self.rest().starts_with(&CFG_TEST) => self.skip_test_code(module),
                ["mod", name, "{", ..] => {
                    self.at += 3;
                    self.block(&[module, &[name]].concat());
                }
                ["{", ..] => {
                    self.at += 1;
                    self.block(module);
                }
                ["crate" | "super", "::" | "as", ..] => self.path(module.to_vec()),
                _ => self.at += 1,
            }
        }
    }

    /// Skips a `#[cfg(test)]` attribute and the item, field or statement that it applies to.
    fn skip_test_code(&mut self, module: &[&'a str]) {
        self.at += CFG_TEST.len();
        let (mut depth, mut is_item) = (0, false);
        while let Some(&token) = self.rest().first() {
            if let (0, ["mod", name, ";", ..]) = (depth, self.rest()) {
                let test_module = [module, &[*name]].concat();
                self.scan.test_modules.push(test_module);
            }
            match token {
                "{" | "(" | "[" => depth += 1,
                "}" | ")" | "]" if depth == 0 => return,
                "}" | ")" | "]" => depth -= 1,
                _ => is_item |= ITEM_KEYWORDS.contains(&token),
            }
            self.at += 1;
            if depth == 0 && (matches!(token, ";" | "}") || token == "," && !is_item) {
                return;
            }
        }
    }

    /// Consumes a path or `use` tree that is relative to `resolved`, and records where it leads.
    fn path(&mut self, mut resolved: Vec<&'a str>) {
        while let Some(&segment) = self.rest().first() {
            let line = self.lines[self.at];
            self.at += 1;
            match segment {
                "{" => return self.group(&resolved),
                "crate" => resolved.clear(),
                "super" => resolved.truncate(resolved.len().saturating_sub(1)),
                "self" => {}
                name => resolved.push(name),
            }
            if !self.eat("::") {
                // An empty path is the crate root itself.
                self.scan.top_level_uses.push((line, resolved.first().copied().unwrap_or("self")));
                return;
            }
        }
    }

    /// Consumes the members of a `use` group and its closing brace.
    fn group(&mut self, prefix: &[&'a str]) {
        while !self.rest().is_empty() && !self.eat("}") {
            self.path(prefix.to_vec());
            if self.eat("as") && !self.rest().is_empty() {
                self.at += 1;
            }
            self.eat(",");
        }
    }
}
