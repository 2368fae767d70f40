//! Reads many single items in few requests.

use futures_util::future::BoxFuture;
use k2v_client::{BatchRead, Bucket, Entry, Error, Page};

use crate::refusal::is_refusal;

/// The result of reading one item: a page that may be empty, or the error for its key.
type ReadResult = Result<Page<Entry>, Error>;

/// Reads items. The request is split in half if the response is too large or the server refuses a key.
pub fn read_all<'a>(
    bucket: &'a Bucket,
    queries: &'a [BatchRead],
) -> BoxFuture<'a, Result<Vec<ReadResult>, Error>> {
    Box::pin(async move {
        if queries.is_empty() {
            return Ok(Vec::new());
        }
        match bucket.read_batch(queries).await {
            Ok(pages) => Ok(pages.into_iter().map(Ok).collect()),
            Err(error) if !is_refusal(&error) => Err(error),
            Err(Error::ResponseTooLarge { .. }) if queries.len() == 1 => {
                Ok(vec![read_alone(bucket, &queries[0]).await?])
            }
            Err(error) if queries.len() == 1 => Ok(vec![Err(error)]),
            Err(_) => {
                let (left, right) = queries.split_at(queries.len() / 2);
                let mut pages = read_all(bucket, left).await?;
                pages.extend(read_all(bucket, right).await?);
                Ok(pages)
            }
        }
    })
}

/// Reads a single item, whose value then comes as raw bytes instead of base64.
async fn read_alone(bucket: &Bucket, query: &BatchRead) -> Result<ReadResult, Error> {
    let sk = query.range.start.clone().unwrap_or_default();
    let items = match bucket.read_item(&query.partition_key, &sk).await {
        Ok(item) => vec![Entry { sort_key: sk, item }],
        Err(Error::NoSuchKey(_)) => Vec::new(),
        Err(error) if is_refusal(&error) => {
            return Ok(Err(error));
        }
        Err(error) => return Err(error),
    };
    Ok(Ok(Page { items, next_start: None }))
}
