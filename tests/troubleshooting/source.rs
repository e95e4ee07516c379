//! Finds the warnings and errors that Rust source can log, outside its tests.

use std::collections::BTreeMap;

use proc_macro2::{TokenStream, TokenTree};
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ExprLit, Ident, Lit, Pat, Token};

use crate::Level;

/// Methods that log their last argument as a warning, at a limited rate.
const WRAPPERS: [&str; 2] = ["begins", "warn_once"];
/// Startup code collects its warnings in lists of this name.
const WARNING_LIST: &str = "warnings";

pub(crate) struct Site {
    /// `FILE:FUNCTION`.
    pub(crate) function: String,
    pub(crate) level: Option<Level>,
    pub(crate) text: String,
}

/// In all texts, `…` stands for a formatted value.
#[derive(Default)]
pub(crate) struct Source {
    pub(crate) logged: Vec<Site>,
    /// The function of each call that logs a text which is built elsewhere.
    pub(crate) indirect: Vec<String>,
    /// Calls of `format!` outside `let` and `Err`: the texts that a function may return.
    pub(crate) returned: Vec<Site>,
    pub(crate) literals: Vec<String>,
}

impl Source {
    pub(crate) fn add(&mut self, file: &str, code: &str) {
        let parsed = syn::parse_file(code).unwrap_or_else(|error| panic!("{file}: {error}"));
        if !is_test(&parsed.attrs) {
            let (function, variables) = (file.to_owned(), BTreeMap::new());
            Scanner { source: self, file, function, variables }.visit_file(&parsed);
        }
    }
}

struct Scanner<'a> {
    source: &'a mut Source,
    file: &'a str,
    function: String,
    /// The immutable variables in scope whose text is known.
    variables: BTreeMap<String, String>,
}

impl Scanner<'_> {
    fn in_function(&mut self, name: &Ident, scan: impl FnOnce(&mut Self)) {
        let outer = std::mem::replace(&mut self.function, format!("{}:{name}", self.file));
        scan(self);
        self.function = outer;
    }

    fn without_returning(&mut self, scan: impl FnOnce(&mut Self)) {
        let before = self.source.returned.len();
        scan(self);
        self.source.returned.truncate(before);
    }

    fn log(&mut self, level: Level, text: Option<String>) {
        let function = self.function.clone();
        match text.filter(|text| is_searchable(text)) {
            Some(text) => self.source.logged.push(Site { function, level: Some(level), text }),
            None => self.source.indirect.push(function),
        }
    }

    fn text_of(&self, expression: &Expr) -> Option<String> {
        match expression {
            Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text.value()),
            Expr::Macro(call) if call.mac.path.is_ident("format") => self.message(&call.mac.tokens),
            Expr::Path(name) => self.variables.get(&name.path.get_ident()?.to_string()).cloned(),
            Expr::Reference(reference) => self.text_of(&reference.expr),
            Expr::MethodCall(call) if is_any(&call.method, &["clone", "into", "to_owned"]) => {
                self.text_of(&call.receiver)
            }
            _ => None,
        }
    }

    /// The format string of a macro is its first argument that is only a string. Fields precede it.
    fn message(&self, arguments: &TokenStream) -> Option<String> {
        let tokens = Vec::from_iter(arguments.clone());
        let template = tokens.split(|token| is_punct(token, ',')).find_map(|argument| {
            let [token] = argument else { return None };
            string(token)
        })?;
        Some(self.render(&template))
    }

    fn render(&self, template: &str) -> String {
        let (mut text, mut characters) = (String::new(), template.chars().peekable());
        while let Some(character) = characters.next() {
            match character {
                '{' | '}' if characters.next_if_eq(&character).is_some() => text.push(character),
                '{' => {
                    let name: String = characters.by_ref().take_while(|it| *it != '}').collect();
                    text += self.variables.get(&name).map_or("…", String::as_str);
                }
                _ => text.push(character),
            }
        }
        text
    }

    fn scan_macro(&mut self, name: &Ident, arguments: TokenStream) {
        let text = self.message(&arguments);
        match name.to_string().as_str() {
            "warn" => self.log(Level::Warn, text),
            "error" => self.log(Level::Error, text),
            // Their level can be a variable.
            "event" | "log" => self.source.indirect.push(self.function.clone()),
            "format" => {
                let site = |text| Site { function: self.function.clone(), level: None, text };
                self.source.returned.extend(text.filter(|text| is_searchable(text)).map(site));
            }
            _ => {}
        }
        match Punctuated::<Expr, Token![,]>::parse_terminated.parse2(arguments.clone()) {
            Ok(expressions) => expressions.iter().for_each(|it| self.visit_expr(it)),
            Err(_) => self.scan_tokens(arguments),
        }
    }

    /// For macros with a syntax of their own, such as `select!`.
    fn scan_tokens(&mut self, tokens: TokenStream) {
        let tokens = Vec::from_iter(tokens);
        for (index, token) in tokens.iter().enumerate() {
            match (&tokens[..index], token) {
                ([.., TokenTree::Ident(name), mark], TokenTree::Group(group))
                    if is_punct(mark, '!') =>
                {
                    self.scan_macro(name, group.stream());
                }
                (_, TokenTree::Group(group)) => self.scan_tokens(group.stream()),
                _ => self.source.literals.extend(string(token).map(|text| self.render(&text))),
            }
        }
    }
}

impl Visit<'_> for Scanner<'_> {
    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        if !is_test(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_fn(&mut self, item: &syn::ItemFn) {
        if !is_test(&item.attrs) {
            self.in_function(&item.sig.ident, |this| visit::visit_item_fn(this, item));
        }
    }

    fn visit_impl_item_fn(&mut self, item: &syn::ImplItemFn) {
        if !is_test(&item.attrs) {
            self.in_function(&item.sig.ident, |this| visit::visit_impl_item_fn(this, item));
        }
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        if matches!(&item.tree, syn::UseTree::Path(path) if path.ident == "tracing") {
            visit::visit_item_use(self, item);
        }
    }

    /// A renamed macro would hide all its calls.
    fn visit_use_rename(&mut self, rename: &syn::UseRename) {
        if is_any(&rename.ident, &["warn", "error", "event"]) {
            self.source.indirect.push(self.function.clone());
        }
    }

    fn visit_block(&mut self, block: &syn::Block) {
        let outer = self.variables.clone();
        visit::visit_block(self, block);
        self.variables = outer;
    }

    fn visit_pat_ident(&mut self, binding: &syn::PatIdent) {
        self.variables.remove(&binding.ident.to_string());
    }

    fn visit_local(&mut self, local: &syn::Local) {
        let text = local.init.as_ref().and_then(|init| self.text_of(&init.expr));
        self.without_returning(|this| visit::visit_local(this, local));
        if let (Pat::Ident(name @ syn::PatIdent { mutability: None, .. }), Some(text)) =
            (&local.pat, text)
        {
            self.variables.insert(name.ident.to_string(), text);
        }
    }

    fn visit_expr_call(&mut self, call: &syn::ExprCall) {
        if is_named(&call.func, "Err") {
            self.without_returning(|this| visit::visit_expr_call(this, call));
        } else {
            visit::visit_expr_call(self, call);
        }
    }

    fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
        let is_collected = is_named(&call.receiver, WARNING_LIST)
            && is_any(&call.method, &["push", "insert", "extend", "append"]);
        if let Some(argument) = call.args.last()
            && (is_collected || is_any(&call.method, &WRAPPERS))
        {
            self.log(Level::Warn, self.text_of(argument));
        }
        visit::visit_expr_method_call(self, call);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        let name = call.path.segments.last().expect("a path has a segment");
        self.scan_macro(&name.ident, call.tokens.clone());
    }

    /// Collects the texts of `thiserror`, and skips doc comments.
    fn visit_attribute(&mut self, attribute: &Attribute) {
        if let Some(arguments) = arguments_of(attribute, "error") {
            self.scan_tokens(arguments.clone());
        }
    }

    fn visit_lit_str(&mut self, literal: &syn::LitStr) {
        self.source.literals.push(self.render(&literal.value()));
    }
}

/// An operator can look up a message that starts with two fixed words, or has three anywhere.
fn is_searchable(text: &str) -> bool {
    let words = |part: &str| part.split(' ').filter(|it| it.contains(char::is_alphabetic)).count();
    text.split_once('…').is_none_or(|(start, _)| words(start) >= 2 || words(text) >= 3)
}

fn is_test(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter_map(|it| arguments_of(it, "cfg"));
    conditions.any(|condition| condition.to_string() == "test")
}

fn arguments_of<'a>(attribute: &'a Attribute, name: &str) -> Option<&'a TokenStream> {
    let list = attribute.meta.require_list().ok()?;
    list.path.is_ident(name).then_some(&list.tokens)
}

fn is_named(expression: &Expr, name: &str) -> bool {
    match expression {
        Expr::Path(variable) => variable.path.is_ident(name),
        Expr::Field(field) => matches!(&field.member, syn::Member::Named(it) if it == name),
        _ => false,
    }
}

fn is_any(ident: &Ident, names: &[&str]) -> bool {
    names.iter().any(|name| ident == name)
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

fn string(token: &TokenTree) -> Option<String> {
    let TokenTree::Literal(literal) = token else { return None };
    let Lit::Str(text) = Lit::new(literal.clone()) else { return None };
    Some(text.value())
}
