//! Follows the page "Coming from Garage" with a real Garage: moves a bucket to Troupe and back.

use crate::binary::Binary;
use futures_util::future::{join_all, try_join_all};
use k2v_client::{Error, K2vClient};
use troupe_harness::admin::{OWNER, READ, WRITE};
use troupe_harness::{Garage, Node, binary};

const PAGE: &str = include_str!("../../docs/how-to/migrate.md");

#[test]
#[ignore = "needs garage"]
fn the_five_commands_of_the_page_move_a_bucket_to_troupe_and_back() {
    let garage = Garage::start();
    let node = Node::dev();
    let key = garage.create_key("app");
    garage.allow(&garage.create_bucket("mail"), &key, &[READ, WRITE, OWNER]);
    let page = PAGE
        .replace(
            "troupe garage",
            &format!(
                "'{}' -c '{}' garage",
                binary().display(),
                node.cli.file.display()
            ),
        )
        .replace(
            "garage.token",
            garage.home.write("token", Garage::TOKEN).to_str().unwrap(),
        )
        .replace("garage:3900", &garage.s3_addr.to_string())
        .replace("garage:3903", &garage.admin_addr.to_string())
        .replace("garage:3904", &garage.k2v_addr.to_string())
        .replace("troupe:3904", &node.addr.to_string());
    let blocks: Vec<_> = page
        .split("```sh\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .collect();
    let [names, plan, first, last, back] = blocks[..] else {
        panic!("{blocks:?}")
    };
    let user = Binary::nowhere()
        .with("AWS_REGION", "garage")
        .with("AWS_ACCESS_KEY_ID", &key.key_id)
        .with("AWS_SECRET_ACCESS_KEY", &key.secret);
    let [old, new] = [garage.k2v_addr, node.addr].map(|addr| {
        user.with("K2V_ENDPOINT", &format!("http://{addr}"))
            .with("K2V_BUCKET", "mail")
    });
    let check = |block: &str, code, part: &str| {
        let ran = user.shell(&[names, block].concat());
        assert!(
            ran.code == code && ran.printed().contains(part),
            "{block}: {}",
            ran.printed()
        );
    };
    let content =
        |side: &Binary| ["p", "q", "r"].map(|pk| side.ok(&format!("ls {pk} -o table")).text());

    for change in ["put p a 1", "put p b 1", "put p b 2 --blind", "put q a 1"] {
        old.ok(change);
    }
    check(plan, 0, "Nothing was imported");
    check(first, 0, "mail");
    old.ok("put p a 2");
    check(last, 0, "Switch the applications to Troupe now");
    assert_eq!(content(&new), content(&old));

    for change in ["put p a 3", "put p b 3 --blind", "rm q a", "put r a 1"] {
        new.ok(change);
    }
    check(back, 0, "4 items copied; 4 items compared, all the same");
    assert_eq!(content(&old), content(&new));

    // Garage takes neither an expiry nor so long a key.
    for change in [
        "put s a 1 --ttl 1h",
        &format!("put s {} 1", "k".repeat(600)),
        "put s z 1",
    ] {
        new.ok(change);
    }
    check(
        &format!("{} --skip-errors", back.trim_end()),
        1,
        "2 refused by the target",
    );
    assert_eq!(old.ok("get s z").text(), "1");

    let refused = old.run("set s z 2");
    assert!(
        refused.code == 1 && refused.err.contains("needs a Troupe"),
        "{refused:?}"
    );
    assert_eq!(old.ok("ls s -o raw").text(), "z\n");
    assert_eq!([old.run("rm s z").code, old.run("rm s z").code], [0, 3]);

    let endpoint = format!("http://{}", garage.k2v_addr);
    let client = || K2vClient::new("garage", &endpoint, &key.key_id, &key.secret).unwrap();
    concurrent_calls_go_on_without_pipelines(client);
}

/// Each new client begins with a pipeline, which Garage must refuse without an effect.
#[tokio::main(flavor = "current_thread")]
async fn concurrent_calls_go_on_without_pipelines(client: impl Fn() -> K2vClient) {
    let items = client().bucket("mail").partition("t");
    for result in join_all(["a", "b"].map(|sk| items.set(sk, "1"))).await {
        assert!(matches!(result, Err(Error::Unsupported)), "{result:?}");
    }

    let bucket = client().bucket("mail");
    let read = try_join_all(["p", "r"].map(|pk| bucket.read_item(pk, "a"))).await;
    for (item, value) in read.unwrap().iter().zip(["3", "1"]) {
        assert_eq!(item.value().unwrap().unwrap(), value);
    }
    assert!(matches!(
        bucket.read_item("t", "a").await,
        Err(Error::NoSuchKey(_))
    ));

    // This is the request with which all clients probe an endpoint.
    assert!(bucket.read_batch(&[]).await.unwrap().is_empty());
}
