use super::bucket::or_none;
use super::client::Client;
use super::error::CliError;
use super::expiration::{Expiration, NewExpiration, delete_all, expiration_text};
use super::report::{Report, confirm, fields, note, or_dash, table};
use clap::{Args, Subcommand};
use troupe_admin::model::{GetAdminTokenInfoResponse, UpdateAdminTokenRequestBody};
use troupe_admin::{api, is_scope};

#[derive(Debug, Subcommand)]
pub(super) enum AdminTokenCommand {
    /// List all tokens
    List,
    /// Show a token, without its secret
    Info {
        /// The token's id, name or id prefix
        token: String,
    },
    /// Create a token; its secret is shown only once
    Create(CreateTokenArgs),
    /// Rename a token
    Rename {
        /// The token's id, name or id prefix
        token: String,
        /// The new name
        new_name: String,
    },
    /// Change a token's scope or expiration
    Set(SetTokenArgs),
    /// Delete a token
    Delete {
        /// The token's id, name or id prefix
        token: String,
        /// Also delete the tokens that this token created, directly or indirectly. Without this
        /// option the command asks, or keeps them if --yes is given
        #[arg(long)]
        with_descendants: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Delete every token whose expiration has passed
    DeleteExpired {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct CreateTokenArgs {
    /// The name of the token
    name: Option<String>,
    #[command(flatten)]
    expiration: Expiration,
    /// The admin API calls that the token may make, separated by commas, or `*` for all calls.
    /// Without this option the token may make every call, as in Garage, and the command prints a
    /// warning
    #[arg(long, value_delimiter = ',')]
    scope: Option<Vec<String>>,
}

#[derive(Debug, Args)]
pub(super) struct SetTokenArgs {
    /// The token's id, name or id prefix
    token: String,
    #[command(flatten)]
    expiration: NewExpiration,
    /// The admin API calls that the token may make, separated by commas, or `*` for all calls
    #[arg(long, value_delimiter = ',')]
    scope: Option<Vec<String>>,
}

pub(super) async fn run(client: &Client, command: AdminTokenCommand) -> Result<Report, CliError> {
    match command {
        AdminTokenCommand::List => list(client).await,
        AdminTokenCommand::Info { token } => Ok(show(&find(client, &token).await?)),
        AdminTokenCommand::Create(args) => create(client, args).await,
        AdminTokenCommand::Rename { token, new_name } => {
            let change = UpdateAdminTokenRequestBody {
                name: Some(new_name),
                ..Default::default()
            };
            update(client, &token, change).await
        }
        AdminTokenCommand::Set(args) => {
            let (expiration, never_expires) = args.expiration.change();
            let change = UpdateAdminTokenRequestBody {
                name: None,
                expiration,
                never_expires,
                scope: args.scope,
            };
            update(client, &args.token, change).await
        }
        AdminTokenCommand::Delete {
            token,
            with_descendants,
            yes,
        } => delete(client, &token, with_descendants, yes).await,
        AdminTokenCommand::DeleteExpired { yes } => {
            let tokens = client.get(api::ListAdminTokens, &[]).await?;
            let ids = tokens
                .into_iter()
                .filter(|token| token.expired)
                .filter_map(|token| token.id)
                .collect();
            delete_all(client, "admin token", api::DeleteAdminToken, ids, yes).await
        }
    }
}

async fn find(client: &Client, search: &str) -> Result<GetAdminTokenInfoResponse, CliError> {
    Ok(client
        .get(api::GetAdminTokenInfo, &[("search", search)])
        .await?)
}

async fn list(client: &Client) -> Result<Report, CliError> {
    let tokens = client.get(api::ListAdminTokens, &[]).await?;
    let rows = tokens.iter().map(|token| {
        let created = token.created.clone().unwrap_or_default();
        let expiration = expiration_of(token);
        vec![
            id_of(token),
            created,
            token.name.clone(),
            expiration,
            token.created_by.clone().unwrap_or_default(),
            token.scope.join(","),
        ]
    });
    let text = table(
        &["ID", "Created", "Name", "Expiration", "Created by", "Scope"],
        rows,
    );
    let ids: Vec<&str> = tokens
        .iter()
        .filter_map(|token| token.id.as_deref())
        .collect();
    Ok(Report::new(&tokens, text).short(ids.join("\n")))
}

async fn create(client: &Client, args: CreateTokenArgs) -> Result<Report, CliError> {
    let has_scope = args.scope.is_some();
    let request = UpdateAdminTokenRequestBody {
        name: args.name,
        expiration: args.expiration.date(),
        never_expires: false,
        scope: args.scope,
    };
    let made = client.post(api::CreateAdminToken, &[], &request).await?;

    if !has_scope {
        note!(
            "warning: without --scope, this token may make every call, and so read every key's secret: \
             `troupe admin-token set {} --scope CALL,…` narrows it",
            id_of(&made.info)
        );
    }
    let text = format!(
        "The token, which is not shown again:\n\n    {}\n\n{}",
        made.secret_token,
        described(&made.info)
    );
    Ok(Report::new(&made, text).short(&made.secret_token))
}

async fn update(
    client: &Client,
    token: &str,
    change: UpdateAdminTokenRequestBody,
) -> Result<Report, CliError> {
    let id = id_of(&find(client, token).await?);
    Ok(show(
        &client
            .post(api::UpdateAdminToken, &[("id", &id)], &change)
            .await?,
    ))
}

async fn delete(
    client: &Client,
    token: &str,
    mut with_descendants: bool,
    yes: bool,
) -> Result<Report, CliError> {
    let token = find(client, token).await?;
    let id = id_of(&token);
    let descendants = token.descendants.join("\n");

    let others = if with_descendants {
        " and all tokens that descend from it"
    } else {
        ""
    };
    confirm(yes, &format!("Delete admin token {id}{others}?"))?;
    if !yes && !with_descendants && !descendants.is_empty() {
        match confirm(
            false,
            &format!("These tokens descend from it:\n{descendants}\nDelete them too?"),
        ) {
            Ok(()) => with_descendants = true,
            Err(CliError::Declined) => {}
            Err(error) => return Err(error),
        }
    }

    let query = [
        ("id", id.as_str()),
        (
            "withDescendants",
            if with_descendants { "true" } else { "" },
        ),
    ];
    client.post(api::DeleteAdminToken, &query, &()).await?;

    let mut text = format!("Admin token {id} was deleted.");
    if !descendants.is_empty() {
        let fate = if with_descendants {
            "were deleted too"
        } else {
            "were kept"
        };
        text.push_str(&format!(
            " The tokens that descend from it {fate}:\n{descendants}"
        ));
    }
    Ok(Report::done(text))
}

fn show(token: &GetAdminTokenInfoResponse) -> Report {
    Report::new(token, described(token)).short(id_of(token))
}

fn described(token: &GetAdminTokenInfoResponse) -> String {
    fields(&[
        ("ID", id_of(token)),
        ("Name", token.name.clone()),
        ("Created", token.created.clone().unwrap_or_default()),
        ("Created by", token.created_by.clone().unwrap_or_default()),
        (
            "Descendants",
            or_none((!token.descendants.is_empty()).then(|| token.descendants.join(", "))),
        ),
        ("Expiration", expiration_of(token)),
        ("Scope", scope_text(&token.scope)),
    ])
}

fn id_of(token: &GetAdminTokenInfoResponse) -> String {
    or_dash(token.id.as_ref())
}

fn expiration_of(token: &GetAdminTokenInfoResponse) -> String {
    expiration_text(token.expiration.as_deref(), token.expired)
}

/// Formats a token's scope, and marks unknown call names because they may be typing errors. The
/// admin API accepts unknown names, because tools written for newer servers send them.
fn scope_text(scope: &[String]) -> String {
    let marked = |name: &String| {
        if is_scope(name) {
            name.clone()
        } else {
            format!("{name} (no such call)")
        }
    };
    scope.iter().map(marked).collect::<Vec<_>>().join(", ")
}
