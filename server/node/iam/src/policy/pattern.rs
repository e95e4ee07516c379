//! Patterns with wildcards and variables, as used in resources and condition values.
//!
//! A variable's value is matched literally: `*` in a user name is not a wildcard. Matching takes
//! linear time, with the one exception that [`super::cost`] bounds.

use super::key::{ConditionValues, Key, Kind};

/// A parsed pattern.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Pattern {
    pieces: Vec<Piece>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Character(char),
    /// `?`: one character.
    One,
    /// `*`: any number of them.
    Any,
    /// Boxed, because a pattern has a piece for each character.
    Variable(Box<Variable>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Variable {
    key: Key,
    default: Option<String>,
}

/// Which special syntax is enabled in a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Syntax {
    pub(super) wildcards: bool,
    pub(super) variables: bool,
}

impl Pattern {
    pub(super) fn parse(text: &str, syntax: Syntax) -> Result<Self, String> {
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some(character) = rest.chars().next() {
            if syntax.variables
                && let Some(inside) = rest.strip_prefix("${")
            {
                let (variable, after) = inside
                    .split_once('}')
                    .ok_or_else(|| format!("a variable in {text:?} is not closed"))?;
                pieces.push(Piece::variable(variable)?);
                rest = after;
                continue;
            }
            pieces.push(match character {
                '*' if syntax.wildcards => Piece::Any,
                '?' if syntax.wildcards => Piece::One,
                other => Piece::Character(other),
            });
            rest = &rest[character.len_utf8()..];
        }
        pieces.shrink_to_fit();
        Ok(Self { pieces })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let boxed = |piece: &Piece| match piece {
            Piece::Variable(variable) => {
                let default = variable.default.as_ref().map_or(0, String::len);
                size_of::<Variable>() + variable.key.tag_bytes() + default
            }
            Piece::Character(_) | Piece::One | Piece::Any => 0,
        };
        size_of::<Self>()
            + self.pieces.capacity() * size_of::<Piece>()
            + self.pieces.iter().map(boxed).sum::<usize>()
    }

    /// Whether the pattern matches exactly one string.
    pub(super) fn is_fixed(&self) -> bool {
        self.pieces.iter().all(|piece| matches!(piece, Piece::Character(_)))
    }

    pub(super) fn has_variable(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Variable(_)))
    }

    pub(super) fn uses_existing_tags(&self) -> bool {
        self.uses(Key::is_existing_tag)
    }

    /// Whether one of its variables names such a key.
    pub(super) fn uses(&self, is_wanted: fn(&Key) -> bool) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Variable(one) if is_wanted(&one.key)))
    }

    pub(super) fn has_wildcard(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Any | Piece::One))
    }

    /// Whether a slash is written in it, or could be matched by one of its wildcards.
    pub(super) fn may_hold_slash(&self) -> bool {
        let may = |piece: &Piece| matches!(piece, Piece::Character('/') | Piece::Any | Piece::One);
        self.pieces.iter().any(may)
    }

    /// The part of the pattern before its first literal slash.
    pub(super) fn before_slash(&self) -> Self {
        let is_slash = |piece: &Piece| *piece == Piece::Character('/');
        let end = self.pieces.iter().position(is_slash).unwrap_or(self.pieces.len());
        Self { pieces: self.pieces[..end].to_vec() }
    }

    /// The six fields of an ARN; the last holds every further colon.
    pub(super) fn arn_fields(&self) -> Option<[Self; 6]> {
        let mut fields: [Self; 6] = Default::default();
        let mut field = 0;
        for piece in &self.pieces {
            if field < 5 && *piece == Piece::Character(':') {
                field += 1;
            } else {
                fields[field].pieces.push(piece.clone());
            }
        }
        (field == 5).then_some(fields)
    }

    /// Whether the pattern matches `text`. A variable without a value matches nothing.
    pub(super) fn matches(&self, text: &str, facts: &ConditionValues) -> bool {
        self.find_parts(text, facts).is_some()
    }

    /// Whether it matches `prefix` followed by any text.
    pub(super) fn matches_all_with_prefix(&self, prefix: &str, facts: &ConditionValues) -> bool {
        self.pieces.last() == Some(&Piece::Any) && self.matches(prefix, facts)
    }

    /// Whether it could match `prefix` followed by some text. In doubt, it could.
    pub(super) fn may_match_with_prefix(&self, prefix: &str) -> bool {
        let fixed = self.fixed_head();
        fixed.starts_with(prefix) || (!self.is_fixed() && prefix.starts_with(&fixed))
    }

    /// The text before the first wildcard or variable.
    pub(super) fn fixed_head(&self) -> String {
        let fixed = self.pieces.iter().map_while(|piece| match piece {
            Piece::Character(one) => Some(*one),
            Piece::One | Piece::Any | Piece::Variable(_) => None,
        });
        fixed.collect()
    }

    /// Whether it matches `prefix` followed by some text.
    pub(super) fn matches_some_with_prefix(&self, prefix: &str, facts: &ConditionValues) -> bool {
        let is_unset = |it: &Piece| matches!(it, Piece::Variable(_)) && it.value(facts).is_none();
        if self.pieces.iter().any(is_unset) {
            return false;
        }
        let mut rest = prefix.chars();
        for piece in &self.pieces {
            let mut comes_next = |one: char| rest.next().is_none_or(|next| next == one);
            let fits = match piece {
                Piece::Any => return true,
                Piece::Character(one) => comes_next(*one),
                Piece::Variable(_) => {
                    piece.value(facts).is_some_and(|it| it.chars().all(comes_next))
                }
                Piece::One => {
                    rest.next();
                    true
                }
            };
            if !fits {
                return false;
            }
        }
        rest.next().is_none()
    }

    /// As a policy writes it.
    pub(super) fn written(&self) -> String {
        let written = self.pieces.iter().map(|piece| match piece {
            Piece::Character(one @ ('*' | '?')) => format!("${{{one}}}"),
            Piece::Character(one) => one.to_string(),
            Piece::One => "?".to_owned(),
            Piece::Any => "*".to_owned(),
            Piece::Variable(variable) => match &variable.default {
                Some(default) => format!("${{{}, '{default}'}}", variable.key.written()),
                None => format!("${{{}}}", variable.key.written()),
            },
        });
        written.collect()
    }

    /// Whether it matches `folder` followed by some name without a slash.
    pub(super) fn matches_some_in_folder(&self, folder: &str, facts: &ConditionValues) -> bool {
        let last_slash = self.pieces.iter().rposition(|piece| *piece == Piece::Character('/'));
        self.begins_with(folder, last_slash.map_or(0, |at| at + 1), facts)
    }

    /// Whether it matches some object in `bucket`.
    pub(super) fn matches_some_in_bucket(&self, bucket: &str, facts: &ConditionValues) -> bool {
        let ends_name = |piece: &Piece| matches!(piece, Piece::Character('/') | Piece::Any);
        let end = self.pieces.iter().position(ends_name);
        end.is_some_and(|at| self.begins_with(&format!("{bucket}/"), at + 1, facts))
    }

    /// Whether `text` is matched by the first `length` pieces, or by those up to the next star.
    fn begins_with(&self, text: &str, length: usize, facts: &ConditionValues) -> bool {
        let star = self.pieces[length..].iter().position(|piece| *piece == Piece::Any);
        let mut lengths = [length].into_iter().chain(star.map(|at| length + at + 1));
        lengths.any(|length| Self { pieces: self.pieces[..length].to_vec() }.matches(text, facts))
    }

    /// Whether it has the form `bucket/*`.
    pub(super) fn is_all_objects_of_bucket(&self) -> bool {
        self.pieces.contains(&Piece::Character('/')) && self.has_only_stars_after_slash()
    }

    pub(super) fn has_only_stars_after_slash(&self) -> bool {
        let from_slash = self.pieces.iter().skip_while(|piece| **piece != Piece::Character('/'));
        from_slash.skip(1).all(|piece| *piece == Piece::Any)
    }

    /// The first part must begin the text and the last must end it. The leftmost match of each part in between leaves the
    /// most room for the others, so nothing is tried twice.
    fn find_parts(&self, text: &str, facts: &ConditionValues) -> Option<()> {
        let mut parts = self.parts();
        let rest = strip_prefix(text, parts.next()?, facts)?;
        let Some(last) = parts.next_back() else { return rest.is_empty().then_some(()) };
        let rest = strip_suffix(rest, last, facts)?;
        parts.try_fold(rest, |rest, part| after_first_match(rest, part, facts)).map(drop)
    }

    /// As [`Self::matches`], without regard to case. Only action names have wildcards here, and these have no variables.
    pub(super) fn matches_folded(&self, text: &str, facts: &ConditionValues) -> bool {
        let mut folded_text = text.chars().flat_map(char::to_lowercase);
        if self.has_wildcard() {
            let mut pieces = Vec::with_capacity(self.pieces.len());
            for piece in &self.pieces {
                match piece {
                    Piece::Character(one) => {
                        pieces.extend(one.to_lowercase().map(Piece::Character))
                    }
                    other => pieces.push(other.clone()),
                }
            }
            return Self { pieces }.matches(&folded_text.collect::<String>(), facts);
        }
        let mut comes_next =
            |one: char| one.to_lowercase().all(|folded| folded_text.next() == Some(folded));
        let is_prefix = self.pieces.iter().all(|piece| match piece {
            Piece::Character(one) => comes_next(*one),
            other => other.value(facts).is_some_and(|value| value.chars().all(&mut comes_next)),
        });
        is_prefix && folded_text.next().is_none()
    }

    /// The characters that are compared at every position of a text; `None` if a variable is among them.
    pub(super) fn searched_characters(&self) -> Option<usize> {
        let mut inner = self.parts().skip(1).peekable();
        let mut count = 0;
        while let Some(part) = inner.next() {
            if inner.peek().is_some() && part.contains(&Piece::One) {
                let is_variable = |piece: &Piece| matches!(piece, Piece::Variable(_));
                count += (!part.iter().any(is_variable)).then_some(part.len())?;
            }
        }
        Some(count)
    }

    /// The parts before, between and after the stars.
    fn parts(&self) -> impl DoubleEndedIterator<Item = &[Piece]> {
        self.pieces.split(|piece| matches!(piece, Piece::Any))
    }
}

impl Piece {
    /// The value of a variable, or else its default.
    fn value(&self, facts: &ConditionValues) -> Option<String> {
        let Self::Variable(variable) = self else { return None };
        facts.text_of(&variable.key).or_else(|| variable.default.clone())
    }

    /// Parses the text between `${` and `}`.
    fn variable(inside: &str) -> Result<Self, String> {
        if let "*" | "?" | "$" = inside {
            return Ok(Self::Character(inside.chars().next().expect("one")));
        }
        let (name, default) = match inside.split_once(',') {
            None => (inside, None),
            Some((name, default)) => {
                let quoted = default.trim().strip_prefix('\'').and_then(|it| it.strip_suffix('\''));
                let default = quoted.filter(|text| !text.contains('\''));
                let default =
                    default.ok_or_else(|| format!("the default of ${{{inside}}} is not quoted"))?;
                (name, Some(default.to_owned()))
            }
        };
        match Key::parse(name.trim()) {
            Some(key) if key.kind() != Kind::Texts => {
                Ok(Self::Variable(Box::new(Variable { key, default })))
            }
            Some(_) => Err(format!("the variable ${{{inside}}} has several values")),
            None => Err(format!("the variable ${{{inside}}} is unknown")),
        }
    }
}

fn strip_prefix<'a>(text: &'a str, part: &[Piece], facts: &ConditionValues) -> Option<&'a str> {
    part.iter().try_fold(text, |rest, piece| match piece {
        Piece::Character(one) => rest.strip_prefix(*one),
        Piece::One => rest.strip_prefix(|_| true),
        other => rest.strip_prefix(&other.value(facts)?),
    })
}

fn strip_suffix<'a>(text: &'a str, part: &[Piece], facts: &ConditionValues) -> Option<&'a str> {
    part.iter().try_rfold(text, |rest, piece| match piece {
        Piece::Character(one) => rest.strip_suffix(*one),
        Piece::One => rest.strip_suffix(|_| true),
        other => rest.strip_suffix(&other.value(facts)?),
    })
}

/// The rest of `text` after the leftmost match of `part`.
fn after_first_match<'a>(
    text: &'a str,
    part: &[Piece],
    facts: &ConditionValues,
) -> Option<&'a str> {
    if part.contains(&Piece::One) {
        return text.char_indices().find_map(|(at, _)| strip_prefix(&text[at..], part, facts));
    }
    let mut wanted = String::new();
    for piece in part {
        match piece {
            Piece::Character(one) => wanted.push(*one),
            other => wanted.push_str(&other.value(facts)?),
        }
        // Repeated variables could make it far longer than the policy.
        if wanted.len() > text.len() {
            return None;
        }
    }
    text.find(&wanted).map(|at| &text[at + wanted.len()..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::key::Name;

    const FULL: Syntax = Syntax { wildcards: true, variables: true };

    fn pattern(text: &str) -> Pattern {
        Pattern::parse(text, FULL).expect("parses")
    }

    #[test]
    fn wildcards_match_as_they_should() {
        let facts = ConditionValues::default();
        let table = [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("*", "a/b", true),
            ("**", "", true),
            ("?", "", false),
            ("?", "é", true),
            ("?", "ab", false),
            ("a*", "a", true),
            ("a*c", "abc", true),
            ("a*c", "abcd", false),
            ("*ab", "aab", true),
            ("*a*b", "xaxxb", true),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("a?c", "abc", true),
            ("home/*", "home", false),
            ("home/*", "home/", true),
            ("home/*", "homes/x", false),
            ("A", "a", false),
            ("[a]", "[a]", true),
            ("a.c", "abc", false),
        ];
        for (text, value, expected) in table {
            assert_eq!(pattern(text).matches(value, &facts), expected, "{text} {value}");
        }
        assert!(pattern("É*").matches_folded("éX", &facts));
        assert!(!pattern("É*").matches_folded("eX", &facts));
    }

    #[test]
    fn every_short_pattern_matches_as_the_definition_says() {
        fn by_definition(pattern: &[char], text: &[char]) -> bool {
            match pattern.split_first() {
                None => text.is_empty(),
                Some(('*', rest)) => (0..=text.len()).any(|at| by_definition(rest, &text[at..])),
                Some((one, rest)) => text.split_first().is_some_and(|(first, others)| {
                    (*one == '?' || one == first) && by_definition(rest, others)
                }),
            }
        }
        fn words(letters: &[char], length: u32) -> impl Iterator<Item = Vec<char>> {
            let base = letters.len();
            (0..=length).flat_map(move |length| {
                let word = move |n: usize| (0..length).map(move |at| n / base.pow(at) % base);
                (0..base.pow(length)).map(move |n| word(n).map(|digit| letters[digit]).collect())
            })
        }
        for written in words(&['a', 'é', '?', '*'], 6) {
            let parsed = pattern(&String::from_iter(&written));
            for text in words(&['a', 'é'], 4) {
                let found = parsed.matches(&String::from_iter(&text), &ConditionValues::default());
                assert_eq!(found, by_definition(&written, &text), "{written:?} {text:?}");
            }
        }
    }

    /// These patterns take exponential time in a backtracking matcher.
    #[test]
    fn no_pattern_takes_long() {
        let text = "a".repeat(5_000);
        let hostile = format!("{}b", "a*".repeat(2_000));
        assert!(!pattern(&hostile).matches(&text, &ConditionValues::default()));
        // Expanded, these patterns would have 10^11 characters.
        let mut facts = ConditionValues::default();
        facts.set_text(Name::UserName, "a".repeat(10_000_000));
        let variables = "${aws:username}".repeat(10_000);
        for hostile in [variables.clone(), format!("*{variables}"), format!("*{variables}*")] {
            assert!(!pattern(&hostile).matches(&text, &facts));
        }
        assert!(!pattern(&variables).matches_folded(&text, &facts));
    }

    /// A known class of vulnerability: a user named `*` was given every other user's folder.
    #[test]
    fn the_value_of_a_variable_is_matched_literally() {
        let mut facts = ConditionValues::default();
        let home = pattern("home/${aws:username}/*");
        assert!(!home.matches("home//x", &facts), "without a value nothing matches");
        for (user, key, expected) in [
            ("alice", "home/alice/x", true),
            ("alice", "home/alice2/x", false),
            ("*", "home/alice/x", false),
            ("*", "home/*/x", true),
            ("?", "home/a/x", false),
            ("${aws:userid}", "home/x/x", false),
        ] {
            facts.set_text(Name::UserName, user);
            assert_eq!(home.matches(key, &facts), expected, "{user} {key}");
        }
    }

    #[test]
    fn variables_have_defaults_and_stars_can_be_written() {
        let facts = ConditionValues::default();
        assert!(pattern("a/${aws:username, 'nobody'}").matches("a/nobody", &facts));
        assert!(pattern("a/${aws:username,''}").matches("a/", &facts));
        assert!(pattern("${*}${?}${$}{}").matches("*?${}", &facts));
        assert!(!pattern("${*}").matches("x", &facts));
        let plain = Syntax { wildcards: true, variables: false };
        let old = Pattern::parse("${aws:username}", plain).expect("parses");
        assert!(old.matches("${aws:username}", &facts));
        for wrong in ["${", "${}", "${aws:nobody}", "${aws:username, x}", "${a", "${aws:username,}"]
        {
            assert!(Pattern::parse(wrong, FULL).is_err(), "{wrong}");
        }
        assert!(Pattern::parse("${s3:RequestObjectTagKeys}", FULL).is_err());
    }

    #[test]
    fn an_arn_has_six_fields() {
        let fields = pattern("arn:aws:iam::${aws:userid}:user/a:b").arn_fields().expect("six");
        assert!(fields[5].matches("user/a:b", &ConditionValues::default()));
        assert!(fields[4].has_variable());
        assert_eq!(pattern("arn:aws:iam:x").arn_fields(), None);
    }
}
