//! The Layout page: node roles, staged changes with a preview of the shards that would move, and
//! the version history.

use super::overview::{node_state, repairs};
use crate::console::fields::{Fields, failure, invalid, url};
use crate::console::frame::{Page, Updates};
use crate::console::limits::{LIST_BYTES_MAX, SIDE_LIST_BYTES_MAX};
use crate::console::stored_text::cell;
use crate::console::visit::{ALL_NODES, Done, Visit};
use crate::console::widgets::{
    Tone, badge, bar, bounded_table, card, checkbox, confirmed, count, counted, field, fit,
    or_reason, paged_table, popup, post_form, sentence, short_id, size, stat, with_short_ids,
};
use crate::model::{
    ApplyClusterLayoutRequest, CancelClusterLayoutRequest, ClusterLayoutVersionStatus,
    GetClusterLayoutResponse, LayoutParameterChanges, LocalListWorkersRequest, NodeAssignedRole,
    NodeResp, NodeRoleAction, NodeRoleChange, PreviewClusterLayoutChangesResponse as Preview,
    UpdateClusterLayoutRequest, are_weaker, in_words,
};
use crate::{CallFailure, api};
use actix_web::http::StatusCode;
use maud::{Html, html};
use std::collections::BTreeSet;
use troupe_base::limits::SHARD_COUNT;
use troupe_config::Bytes;
use troupe_control::layout::{LayoutParameters, ZoneRedundancy};

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let layout = visit.api.get(api::GetClusterLayout, &[]).await?;
    let status = visit.api.get(api::GetClusterStatus, &[]).await;
    let nodes = status.map_or_default(|status| status.nodes);

    let is_staged = layout.has_staged();
    let preview = if is_staged {
        Some(preview_staged(visit).await)
    } else {
        None
    };
    let next = match &preview {
        Some(Ok(Preview::Success { new_layout, .. })) => Some(new_layout),
        _ => None,
    };
    let history = history(visit).await;

    let capacity = size(layout.partition_size.saturating_mul(SHARD_COUNT as u64));
    let zones = layout
        .roles
        .iter()
        .map(|role| &role.zone)
        .collect::<BTreeSet<_>>()
        .len() as u64;
    let body = html! {
        dl.stats {
            (stat("Version", &count(layout.version), &html! { (counted(layout.roles.len() as u64, "node")) " in " (counted(zones, "zone")) }))
            (stat("Usable capacity", &capacity, &html! { "in " (count(SHARD_COUNT as u64)) " shards" }))
            (stat("Replication factor", &layout.parameters.replication_factor.to_string(), &sentence(&in_words(&layout.parameters.clone().into()))))
        }
        @if let Some(preview) = &preview { (staged(visit, &layout, preview)) }
        (roles(visit, &layout, next, &nodes))
        div.sections id="history" data-live { (or_reason("Versions", history)) }
    };

    let copies = layout
        .staged_parameters
        .as_ref()
        .unwrap_or(&layout.parameters)
        .replication_factor;
    let actions = html! {
        @if visit.may(api::UpdateClusterLayout) {
            (popup(visit, ("Change replication", ""), &url("/layout/copies", &[]), &html! {
                (field("Replication factor", "copies", &copies.to_string(), ""))
                button.primary { "Stage" }
            }))
        }
    };

    // Do not refresh a page with a preview, because computing the shard assignment every few
    // seconds is too expensive.
    let updates = if is_staged {
        Updates::Never
    } else {
        Updates::Periodic
    };
    Ok(Page {
        actions,
        updates,
        ..Page::of("Layout", body)
    })
}

/// Returns whether `after` has fewer replicas or a weaker consistency mode than `before`, or
/// requires the replicas to be in fewer zones. `zones` is the number of zones with storage nodes.
fn protects_less(before: &LayoutParameters, after: &LayoutParameters, zones: usize) -> bool {
    let required_zones = |parameters: &LayoutParameters| match parameters.zone_redundancy {
        ZoneRedundancy::Maximum => zones.min(usize::from(parameters.replication_factor)),
        ZoneRedundancy::AtLeast(wanted) => usize::from(wanted),
    };
    are_weaker(before, after) || required_zones(after) < required_zones(before)
}

fn staged(
    visit: &Visit<'_>,
    layout: &GetClusterLayoutResponse,
    preview: &Result<Preview, CallFailure>,
) -> Html {
    let version = (layout.version + 1).to_string();
    let storage_roles = layout.roles.iter().filter(|role| role.capacity.is_some());
    let zones: BTreeSet<_> = storage_roles.map(|role| &role.zone).collect();
    let is_weaker = layout.version > 0
        && layout.staged_parameters.clone().is_some_and(|next| {
            protects_less(&layout.parameters.clone().into(), &next.into(), zones.len())
        });

    html! {
        section.card.staged {
            h2 { "Staged for version " (version) }
            @match preview {
                Err(failure) => p.hint { (sentence(&failure.message)) },
                Ok(Preview::Error { error }) => p.note.bad { "These changes cannot be applied. " (sentence(error)) },
                Ok(Preview::Success { message, .. }) => (lines(message)),
            }
            @if is_weaker { p.note.warning { "This protects the data less than the current version does." } }
            div.buttons {
                @if let (Ok(Preview::Success { down_nodes, unserved_partitions, .. }), true) = (preview, visit.may(api::ApplyClusterLayout)) {
                    (post_form(visit, &url("/layout/apply", &[("version", &version)]), &html! {
                        @if !down_nodes.is_empty() {
                            p.note.warning {
                                "Down: " (counted(down_nodes.len() as u64, "storage node")) " of this version. The change cannot finish until they are back, and "
                                (counted(*unserved_partitions, "shard")) " would reject writes until then."
                            }
                            (checkbox("Apply even though nodes are down", "allow_down_nodes", false))
                        }
                        button.primary { "Apply version " (version) }
                    }))
                }
                @if visit.may(api::RevertClusterLayout) {
                    (post_form(visit, &url("/layout/revert", &[]), &html! { button { "Discard changes" } }))
                }
            }
        }
    }
}

/// Renders the admin API's description of a layout change as a list, with shortened node ids.
fn lines(message: &[String]) -> Html {
    let (items, left_out) = fit(message, (usize::MAX, SIDE_LIST_BYTES_MAX / 2), |text| {
        html! { li { (sentence(&with_short_ids(text))) } }
    });
    html! { ul.lines { (items) @if left_out.is_some() { li { code { "troupe layout show" } " shows the rest." } } } }
}

fn roles(
    visit: &Visit<'_>,
    layout: &GetClusterLayoutResponse,
    next: Option<&GetClusterLayoutResponse>,
    nodes: &[NodeResp],
) -> Html {
    let known = nodes
        .iter()
        .map(|node| &node.id)
        .chain(layout.roles.iter().map(|role| &role.id));
    let ids: BTreeSet<_> = known
        .chain(layout.staged_role_changes.iter().map(|change| &change.id))
        .collect();

    let may_stage = visit.may(api::UpdateClusterLayout);
    let columns = [
        ("Node", ""),
        ("Role", ""),
        ("Shards", "wide"),
        ("Actions", "end"),
    ];
    let row = |id: &&String| {
        let role = layout.role(id);
        let node = nodes.iter().find(|node| node.id == **id);
        let change = layout
            .staged_role_changes
            .iter()
            .find(|change| change.id == **id)
            .map(|change| &change.action);
        let shards = |layout: &GetClusterLayoutResponse| {
            layout
                .role(id)
                .and_then(|role| role.stored_partitions)
                .unwrap_or(0)
        };
        let now = shards(layout);
        let then = shards(next.unwrap_or(layout));

        html! {
            tr {
                td {
                    code { (short_id(id)) }
                    @if let Some(node) = node { small { (node_state(node)) " " (cell(node.hostname.as_deref().unwrap_or_default())) } }
                }
                td {
                    @if let Some(role) = role { (role_words(&role.zone, role.capacity, &role.tags)) } @else { span.faint { "none" } }
                    @match change {
                        Some(NodeRoleAction::Assign(role)) => small { (badge(Tone::Warning, "staged")) " " (role_words(&role.zone, role.capacity, &role.tags)) },
                        Some(NodeRoleAction::Remove { .. }) => small { (badge(Tone::Bad, "removal staged")) },
                        None => {},
                    }
                }
                td.wide { (count(now)) @if then != now { " → " strong { (count(then)) } } (bar(then, SHARD_COUNT as u64, Tone::Neutral)) }
                @if may_stage { td.end { (role_form(visit, id, layout, change.is_some())) } }
            }
        }
    };

    let columns = &columns[..3 + usize::from(may_stage)];
    let link = |from: &str| url("/layout", &[("from", from)]);
    card(
        "Roles",
        &paged_table(
            visit,
            (columns, LIST_BYTES_MAX),
            &Vec::from_iter(ids),
            row,
            link,
        ),
    )
}

fn role_words(zone: &str, capacity: Option<u64>, tags: &[String]) -> Html {
    html! {
        (capacity.map_or("gateway".to_owned(), size)) " in " (cell(zone))
        @if !tags.is_empty() { " " span.faint { (cell(&tags.join(", "))) } }
    }
}

fn role_form(
    visit: &Visit<'_>,
    id: &str,
    layout: &GetClusterLayoutResponse,
    is_staged: bool,
) -> Html {
    let role = layout.role(id);
    let (zone, capacity, tags) = layout
        .next_role(id)
        .map_or_default(|next| (next.zone, next.capacity, next.tags.join(", ")));

    let content = html! {
        (field("Zone", "zone", &zone, "paris"))
        (field("Capacity", "capacity", &capacity.map_or_default(super::bucket::exact_size), "500 GB"))
        (checkbox("Gateway (stores no data)", "gateway", role.is_some() && capacity.is_none()))
        (field("Tags", "tags", &tags, "separated by commas"))
        div.buttons {
            button.primary { "Stage" }
            @if role.is_some() || is_staged {
                button.danger formaction=(url("/layout/remove", &[("node", id)])) { "Stage removal" }
            }
        }
    };

    popup(
        visit,
        (if role.is_some() { "Edit" } else { "Assign" }, ""),
        &url("/layout/assign", &[("node", id)]),
        &content,
    )
}

async fn preview_staged(visit: &Visit<'_>) -> Result<Preview, CallFailure> {
    let no_further_changes = UpdateClusterLayoutRequest::default();
    visit
        .api
        .post(api::PreviewClusterLayoutChanges, &[], &no_further_changes)
        .await
}

async fn history(visit: &Visit<'_>) -> Result<Html, CallFailure> {
    let history = visit.api.get(api::GetClusterLayoutHistory, &[]).await?;

    let mut in_progress = html! {};
    if history.update_trackers.is_some() {
        let busy = LocalListWorkersRequest {
            busy_only: true,
            error_only: false,
        };
        let workers = visit.api.post(api::ListWorkers, ALL_NODES, &busy).await;
        let dry_run = CancelClusterLayoutRequest {
            version: history.current_version,
            dry_run: true,
        };
        let cancellation = visit
            .api
            .post(api::CancelClusterLayout, &[], &dry_run)
            .await;

        let version = history.current_version.to_string();
        in_progress = html! {
            section.card.staged {
                h2 { "Version " (version) " is in progress" }
                p { "Shards are moving to their new nodes. The change can be cancelled until \
                     reads use the new version." }
                @if let Ok(cancellation) = cancellation {
                    div.buttons {
                        (confirmed(visit, ("Cancel change", "Cancel this version"), &url("/layout/cancel", &[("version", &version)]), &lines(&cancellation.message)))
                    }
                }
            }
            (or_reason("Repairs", workers.map(|workers| repairs(&workers))))
        };
    }

    let columns = [
        ("Version", ""),
        ("State", ""),
        ("Storage nodes", "num"),
        ("Gateways", "num wide"),
    ];
    let versions = bounded_table(
        &columns,
        &history.versions,
        (SIDE_LIST_BYTES_MAX / 8, "troupe layout history"),
        |version| {
            let state = match version.status {
                ClusterLayoutVersionStatus::Current => badge(Tone::Good, "current"),
                ClusterLayoutVersionStatus::Draining => badge(Tone::Warning, "draining"),
                ClusterLayoutVersionStatus::Historical => html! { span.faint { "historical" } },
            };
            html! { tr { td { (version.version) } td { (state) } td.num { (version.storage_nodes) } td.num.wide { (version.gateway_nodes) } } }
        },
    );
    Ok(html! { (in_progress) (card("Versions", &versions)) })
}

pub(super) async fn assign(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let capacity = match (
        form.has("gateway"),
        form.parsed::<Bytes>("capacity", "a size such as 500 GB")?,
    ) {
        (true, _) => None,
        (false, Some(Bytes(bytes))) => Some(bytes),
        (false, None) => return Err(invalid("give a capacity, or make the node a gateway")),
    };

    let tags = form
        .text("tags")
        .split(',')
        .map(str::trim)
        .filter(|tag| !tag.is_empty())
        .map(str::to_owned)
        .collect();
    let role = NodeAssignedRole {
        zone: form.text("zone").trim().to_owned(),
        tags,
        capacity,
    };
    stage_role(visit, NodeRoleAction::Assign(role)).await
}

pub(super) async fn remove(visit: &Visit<'_>) -> Result<Done, CallFailure> {
    stage_role(visit, NodeRoleAction::Remove { remove: true }).await
}

pub(super) async fn set_copies(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let changes = LayoutParameterChanges {
        replication_factor: form.parsed("copies", "a small number")?,
        ..Default::default()
    };
    stage(
        visit,
        &UpdateClusterLayoutRequest {
            roles: Vec::new(),
            parameters: Some(changes),
        },
    )
    .await
}

async fn stage_role(visit: &Visit<'_>, action: NodeRoleAction) -> Result<Done, CallFailure> {
    let roles = vec![NodeRoleChange {
        id: visit.query.text("node").to_owned(),
        action,
    }];
    stage(
        visit,
        &UpdateClusterLayoutRequest {
            roles,
            parameters: None,
        },
    )
    .await
}

async fn stage(
    visit: &Visit<'_>,
    request: &UpdateClusterLayoutRequest,
) -> Result<Done, CallFailure> {
    visit
        .api
        .post(api::UpdateClusterLayout, &[], request)
        .await?;
    Ok(Done::new(
        url("/layout", &[]),
        "Change staged. No data moves until you apply it.",
    ))
}

/// Applies the staged layout changes. Like `troupe layout apply`, fails if storage nodes of the new
/// version are down, unless the operator has selected the `allow_down_nodes` checkbox.
pub(super) async fn apply(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let version = version(visit)?;
    if !form.has("allow_down_nodes")
        && let Preview::Success { down_nodes, .. } = preview_staged(visit).await?
        && !down_nodes.is_empty()
    {
        let advice = "storage nodes of this version are down: start them, or reload the page and confirm \
             that you want to apply it anyway";
        return Err(failure(StatusCode::CONFLICT, advice));
    }
    visit
        .api
        .post(
            api::ApplyClusterLayout,
            &[],
            &ApplyClusterLayoutRequest { version },
        )
        .await?;
    Ok(Done::new(
        url("/layout", &[]),
        format!("Version {version} applied."),
    ))
}

pub(super) async fn revert(visit: &Visit<'_>) -> Result<Done, CallFailure> {
    visit
        .api
        .post(api::RevertClusterLayout, &[], &Default::default())
        .await?;
    Ok(Done::new(url("/layout", &[]), "Staged changes discarded."))
}

pub(super) async fn cancel(visit: &Visit<'_>) -> Result<Done, CallFailure> {
    let request = CancelClusterLayoutRequest {
        version: version(visit)?,
        dry_run: false,
    };
    visit
        .api
        .post(api::CancelClusterLayout, &[], &request)
        .await?;
    Ok(Done::new(
        url("/layout", &[]),
        format!("Version {} cancelled.", request.version),
    ))
}

fn version(visit: &Visit<'_>) -> Result<u64, CallFailure> {
    visit
        .query
        .parsed("version", "a number")?
        .ok_or_else(|| invalid("the version is missing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requiring_fewer_zones_protects_the_data_less() {
        use ZoneRedundancy::{AtLeast, Maximum};
        let of = |zone_redundancy| LayoutParameters {
            zone_redundancy,
            ..LayoutParameters::replicated(3)
        };
        for (before, after, zones, expected) in [
            (AtLeast(3), AtLeast(2), 3, true),
            (Maximum, AtLeast(2), 3, true),
            (Maximum, AtLeast(2), 2, false),
            (Maximum, AtLeast(3), 5, false),
            (AtLeast(2), Maximum, 3, false),
        ] {
            assert_eq!(
                protects_less(&of(before), &of(after), zones),
                expected,
                "{before:?} to {after:?} with {zones} zones"
            );
        }
    }
}
