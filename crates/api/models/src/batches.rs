//! Divides the texts of a request among calls, and sends them until every text has a result.

use std::collections::VecDeque;

use futures::future::join_all;
use holdfast_types::Failure;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::retry::{Attempts, Patience, Refusal};

/// Maximum total size of the texts in one call, unless the call has only one text. A token is at
/// least one byte, and OpenAI accepts 300,000 tokens per call.
const BYTES_MAX: usize = 256 << 10;

/// Groups `(index, size)` pairs of texts into batches, and returns the indexes in each batch.
pub(crate) fn divide(
    texts: impl Iterator<Item = (usize, usize)>,
    texts_max: usize,
) -> VecDeque<Vec<usize>> {
    let mut batches = VecDeque::<Vec<usize>>::new();
    let mut bytes = 0;
    for (number, size) in texts {
        bytes += size;
        match batches.back_mut() {
            Some(batch) if batch.len() < texts_max && bytes <= BYTES_MAX => batch.push(number),
            _ => {
                batches.push_back(vec![number]);
                bytes = size;
            }
        }
    }
    batches
}

/// What the calls of a request share.
struct Progress<'a, T> {
    waiting: VecDeque<Vec<usize>>,
    answers: &'a mut [Option<T>],
    answered: Instant,
    failure: Option<Failure>,
}

/// Makes `calls_max` calls at a time. `call` returns an answer for each text that it is given,
/// which is stored at the text's index.
///
/// # Errors
/// The first failure. Calls that are in flight at that point are awaited, and their answers kept:
/// they are paid for.
pub(crate) async fn answer_all<T, F>(
    batches: VecDeque<Vec<usize>>,
    calls_max: usize,
    patience: Patience,
    answers: &mut [Option<T>],
    call: impl Fn(Vec<usize>) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<Vec<T>, Refusal>>,
{
    let progress = Mutex::new(Progress {
        waiting: batches,
        answers,
        answered: Instant::now(),
        failure: None,
    });
    let failed = CancellationToken::new();
    let callers = (0..calls_max).map(|_| async {
        while !failed.is_cancelled() {
            let Some(batch) = progress.lock().waiting.pop_front() else {
                return;
            };
            if let Err(failure) = answer(batch, patience, &progress, &failed, &call).await {
                progress.lock().failure.get_or_insert(failure);
                failed.cancel();
            }
        }
    });
    join_all(callers).await;
    progress.into_inner().failure.map_or(Ok(()), Err)
}

/// Retries a batch until it is answered. A part that is split off is queued with the other batches.
async fn answer<T, F>(
    mut batch: Vec<usize>,
    patience: Patience,
    progress: &Mutex<Progress<'_, T>>,
    failed: &CancellationToken,
    call: &impl Fn(Vec<usize>) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<Vec<T>, Refusal>>,
{
    let mut attempts = Attempts::new(patience, batch.len(), Instant::now());
    loop {
        let refusal = match call(batch.clone()).await {
            Err(refusal) => refusal,
            Ok(answers) => {
                let mut progress = progress.lock();
                progress.answered = Instant::now();
                for (number, answer) in batch.into_iter().zip(answers) {
                    progress.answers[number] = Some(answer);
                }
                return Ok(());
            }
        };
        let answered = progress.lock().answered;
        let retry = attempts.after(refusal, answered, Instant::now())?;
        let waited = failed.run_until_cancelled(sleep_until(retry.at)).await;
        if waited.is_none() {
            return Ok(());
        }
        if retry.divides {
            let half = batch.split_off(batch.len() / 2);
            progress.lock().waiting.push_front(half);
            attempts = Attempts::new(patience, batch.len(), Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_limited_by_texts_and_by_bytes() {
        let half = BYTES_MAX / 2;
        let sizes = [1, 1, 1, 1, half, half, half, 2 * BYTES_MAX, 1];
        let batches = Vec::from(divide(sizes.into_iter().enumerate(), 3));
        let expect: [&[usize]; 5] = [&[0, 1, 2], &[3, 4], &[5, 6], &[7], &[8]];
        assert_eq!(batches, expect);
    }
}
