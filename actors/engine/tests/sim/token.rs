//! Causality tokens: the writes that they cover at a client, and how a node opens them.

use crate::keyspace::ItemIndex;
use crate::oracle::{Oracle, WriteId, Writes};
use std::sync::LazyLock;
use troupe_causality::{Context, Item, TokenKey};

static TOKEN_KEY: LazyLock<TokenKey> = LazyLock::new(|| TokenKey::new(&[7; 32]));

/// A causality token, and what it stands for.
#[derive(Clone, Debug)]
pub(crate) struct Token {
    pub(crate) context: Context,
    /// What it covers.
    pub(crate) seen: Writes,
}

impl Token {
    /// The token of a read that returned `item`. `known` is what the reader then knows.
    pub(crate) fn of(item: &Item<'_>, oracle: &Oracle, known: &Writes) -> Token {
        Token::with(item.token_context(), oracle, known)
    }

    /// The token with this context, from a replica that knows `known`.
    pub(crate) fn with(context: Context, oracle: &Oracle, known: &Writes) -> Token {
        let is_covered =
            |id: &WriteId| oracle.tried(*id).dot.is_some_and(|dot| context.covers(dot));
        let seen = known.iter().filter(is_covered).collect();
        Token { context, seen }
    }
}

/// A causality token on its way to a node.
pub(crate) struct SentToken {
    /// The item whose read issued the token.
    issued_for: ItemIndex,
    text: String,
}

impl SentToken {
    pub(crate) fn new(issued_for: ItemIndex, token: &Token) -> SentToken {
        let key = issued_for.key();
        let text = TOKEN_KEY.seal_token(key.partition, key.sort_key.as_str(), &token.context);
        SentToken { issued_for, text }
    }

    pub(crate) fn issued_for(&self) -> ItemIndex {
        self.issued_for
    }

    pub(crate) fn open(&self, item: ItemIndex) -> Option<Context> {
        let key = item.key();
        TOKEN_KEY
            .open_token(key.partition, key.sort_key.as_str(), &self.text)
            .ok()
    }
}
