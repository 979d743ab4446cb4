//! One import. All files are read twice: the first time everything is checked, so that an invalid
//! row is found before any row is stored.

use std::{ops::Range, sync::Arc, time::Duration};

use holdfast_jobs::Claim;
use holdfast_meta::{FormatLevel, Import, ImportFile, Job, KEY_BLOCK_ROWS, Work};
use holdfast_row_files::{CsvOptions, Memory, Piece, Source, groups, name_of, read};
use holdfast_types::{CollectionSchema, Failure, FunctionKind};
use tokio::{sync::mpsc, task::JoinHandle};

use super::{
    chunk::{Chunk, ReadyPiece},
    open,
    rows::{Rows, collection},
};
use crate::{Proxy, limits, write::embedding::Paid};

/// The progress, in percent, once all files are checked.
const CHECK_PERCENT: u64 = 40;
/// How often an import's progress is saved. Its file names are rewritten each time, and etcd keeps
/// old values for a while, so imports of many files are saved less often.
const SAVE_PERIOD_MS: u64 = 1_000;
const FILES_PER_PERIOD: u64 = 32;
/// How often an import that waits for its rate asks again.
const RATE_PAUSE: Duration = Duration::from_millis(100);

/// An import that is being carried out.
pub(super) struct Importing<'j> {
    proxy: &'j Proxy,
    claim: &'j Claim,
    import: Import,
    percent: u32,
    paid: &'j Arc<Paid>,
    saved_ms: u64,
}

impl<'j> Importing<'j> {
    pub(super) fn new(
        proxy: &'j Proxy,
        claim: &'j Claim,
        job: Job,
        paid: &'j Arc<Paid>,
    ) -> Result<Self, Failure> {
        let Work::Import(import) = job.work else {
            return Err(Failure::internal(format!("job {} is no import", job.id)));
        };
        Ok(Self {
            proxy,
            claim,
            import,
            percent: job.percent,
            paid,
            saved_ms: 0,
        })
    }

    /// Continues the import until it is complete.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let outcome = self.check_and_write().await;
        // Also after a failure, whose reason says how many rows stay.
        outcome.and(self.save_now().await)
    }

    async fn check_and_write(&mut self) -> Result<(), Failure> {
        let names = self.import.files.iter().map(|file| &*file.name);
        let groups = groups(&names.collect::<Vec<_>>());
        if !self.import.is_checked {
            for group in &groups {
                self.check(group.clone()).await?;
            }
            self.take_keys().await?;
            self.import.is_checked = true;
            self.save_now().await?;
        }
        let mut begin = 0;
        for group in groups {
            let end = begin + self.import.files[group.start].rows;
            if self.import.rows < end {
                self.write(group, begin).await?;
            }
            begin = end;
        }
        Ok(())
    }

    /// Reads a group of files and checks its rows, unless that was done.
    async fn check(&mut self, group: Range<usize>) -> Result<(), Failure> {
        let import = &self.import;
        if !import.files[group.start].version.is_empty() {
            return Ok(());
        }
        let sources = self.open(&import.files[group.clone()]).await?;
        let name = name_of(&sources);
        let mut pieces = Pieces::begin(self.proxy, import, sources.clone(), 0)?;
        let mut has_keys = false;
        while let Some(piece) = pieces.next().await {
            self.check_deadline()?;
            let rows = Rows {
                job: self.claim.job().id,
                file: &name,
                first: piece.first,
                piece,
            };
            has_keys |= rows.check(self.proxy, &self.import).await?;
        }
        let rows = pieces.end().await?;
        let import = &mut self.import;
        for (file, source) in import.files[group.clone()].iter_mut().zip(&sources) {
            source.version().clone_into(&mut file.version);
            file.bytes = source.bytes();
        }
        let first = &mut import.files[group.start];
        (first.rows, first.has_keys) = (rows, has_keys);
        self.percent = share(CHECK_PERCENT, group.end as u64, import.files.len() as u64);
        self.save().await
    }

    /// Allocates a key for each row, if the server generates them. They are saved before any row is
    /// written, so that a row has the same key if it is written again.
    async fn take_keys(&mut self) -> Result<(), Failure> {
        let meta = collection(self.proxy, &self.import)?;
        if !meta.schema.primary().auto_id {
            return Ok(());
        }
        let mut rows = self.import.rows_total();
        let mut keys = Vec::new();
        while rows > 0 {
            let block = rows.min(KEY_BLOCK_ROWS);
            let count = u32::try_from(block).expect("a block has 2^24 rows");
            keys.push(self.proxy.catalog.allocate_keys(&meta, count).await?);
            rows -= block;
        }
        self.import.keys = keys;
        Ok(())
    }

    /// Writes the rows of a group of files that are not stored yet. `begin` is the number of its first
    /// row.
    async fn write(&mut self, group: Range<usize>, begin: u64) -> Result<(), Failure> {
        let import = &self.import;
        let files = &import.files[group];
        let sources = self.open(files).await?;
        let mut both = files.iter().zip(&sources);
        if let Some((file, _)) = both.find(|(file, source)| source.version() != file.version) {
            return Err(Failure::invalid(format!(
                "file {}: it was changed while it was imported",
                file.name
            )));
        }
        let name = name_of(&sources);
        let schema = Arc::clone(&collection(self.proxy, import)?.schema);
        let asks_model = schema.functions_of(FunctionKind::TextEmbedding).count() > 0;
        let mut pieces = Pieces::begin(self.proxy, import, sources, import.rows - begin)?;
        // What a model server has answered is stored piece by piece, so that no crash wastes it.
        if self.is_large() && !asks_model {
            self.write_chunks(&mut pieces, begin).await?;
            return pieces.end().await.map(drop);
        }
        while let Some(piece) = pieces.next().await {
            self.wait_for_limits(&piece).await?;
            let (first, count) = (begin + piece.first, u64::from(piece.rows));
            let rows = Rows {
                job: self.claim.job().id,
                file: &name,
                first,
                piece,
            };
            rows.write(self.proxy, &self.import, self.paid).await?;
            self.note_stored(first + count);
            match asks_model {
                // Rewriting a piece would incur its cost again.
                true => self.save_now().await?,
                false => self.save().await?,
            }
        }
        pieces.end().await.map(drop)
    }

    /// Whether the rows may be stored as segments directly.
    fn is_large(&self) -> bool {
        let bytes: u64 = self.import.files.iter().map(|file| file.bytes).sum();
        bytes >= self.proxy.files.options().direct_bytes_min
            && self.proxy.snapshot().format_level() >= FormatLevel::V2
    }

    /// Writes the pieces in chunks. The next chunk is filled while one is written.
    async fn write_chunks(&mut self, pieces: &mut Pieces, begin: u64) -> Result<(), Failure> {
        let (mut chunk, mut left_over) = (Chunk::new(self.proxy), None);
        let job = self.claim.job().id;
        loop {
            let (written, next) = tokio::join!(
                chunk.write(self.proxy, &self.import, job),
                self.fill_chunk(pieces, begin, &mut left_over)
            );
            written?;
            if let Some(rows) = chunk.rows() {
                self.note_stored(rows.end);
                self.save().await?;
            }
            chunk = next?;
            if chunk.rows().is_none() {
                return Ok(());
            }
        }
    }

    /// The next chunk; an empty one at the end. `left_over` is the piece that a chunk did not take.
    async fn fill_chunk(
        &self,
        pieces: &mut Pieces,
        begin: u64,
        left_over: &mut Option<ReadyPiece>,
    ) -> Result<Chunk, Failure> {
        let mut chunk = Chunk::new(self.proxy);
        if let Some(piece) = left_over.take() {
            chunk.add(piece);
        }
        while let Some(piece) = pieces.next().await {
            self.wait_for_limits(&piece).await?;
            let rows = Rows {
                job: self.claim.job().id,
                file: &pieces.name,
                first: begin + piece.first,
                piece,
            };
            let ready = ReadyPiece::new(self.proxy, &self.import, self.paid, &rows).await?;
            if !chunk.takes(self.proxy, &ready) {
                *left_over = Some(ready);
                break;
            }
            chunk.add(ready);
        }
        Ok(chunk)
    }

    /// Waits until the limits of the collection allow this piece. Each row counts for an equal share
    /// of the bytes of all files.
    async fn wait_for_limits(&self, piece: &Piece) -> Result<(), Failure> {
        let (proxy, import) = (self.proxy, &self.import);
        let all: u64 = import.files.iter().map(|file| file.bytes).sum();
        let bytes = all as f64 * f64::from(piece.rows) / import.rows_total().max(1) as f64;
        loop {
            self.check_deadline()?;
            let meta = collection(proxy, import)?;
            if limits::admit_import(proxy, &meta, &import.partition, bytes).await? {
                return Ok(());
            }
            tokio::time::sleep(RATE_PAUSE).await;
        }
    }

    /// Records that this many rows are stored.
    fn note_stored(&mut self, rows: u64) {
        self.import.rows = rows;
        let written = share(100 - CHECK_PERCENT, rows, self.import.rows_total());
        self.percent = (share(CHECK_PERCENT, 1, 1) + written).min(99);
    }

    async fn open(&self, files: &[ImportFile]) -> Result<Vec<Source>, Failure> {
        let mut sources = Vec::with_capacity(files.len());
        for file in files {
            self.check_deadline()?;
            sources.push(open(self.proxy, &self.import.database, &file.name).await?);
        }
        Ok(sources)
    }

    fn check_deadline(&self) -> Result<(), Failure> {
        let now = self.proxy.clock.unix_ms();
        match self.import.deadline_ms {
            Some(deadline) if now > deadline => Err(Failure::invalid(
                "options.timeout: the import took longer, and was ended",
            )),
            _ => Ok(()),
        }
    }

    /// Saves the import's progress, at a limited rate.
    async fn save(&mut self) -> Result<(), Failure> {
        let now = self.proxy.clock.unix_ms();
        let periods = 1 + self.import.files.len() as u64 / FILES_PER_PERIOD;
        if now.saturating_sub(self.saved_ms) < periods * SAVE_PERIOD_MS {
            return Ok(());
        }
        self.save_now().await
    }

    async fn save_now(&mut self) -> Result<(), Failure> {
        self.saved_ms = self.proxy.clock.unix_ms();
        let saved = self.claim.save(|job| {
            let work = Work::Import(self.import.clone());
            if job.work != work {
                (job.work, job.percent, job.starts) = (work, self.percent, 0);
            }
        });
        saved.await.map(drop)
    }
}

/// This part of `percent`.
fn share(percent: u64, done: u64, all: u64) -> u32 {
    let share = u128::from(percent) * u128::from(done) / u128::from(all.max(1));
    u32::try_from(share).unwrap_or(100)
}

/// The pieces of a group of files, read by a dedicated thread.
struct Pieces {
    pieces: mpsc::Receiver<Piece>,
    reading: JoinHandle<Result<u64, Failure>>,
    name: String,
}

impl Pieces {
    fn begin(
        proxy: &Proxy,
        import: &Import,
        sources: Vec<Source>,
        from: u64,
    ) -> Result<Self, Failure> {
        let schema: Arc<CollectionSchema> = Arc::clone(&collection(proxy, import)?.schema);
        let name = name_of(&sources);
        let options = CsvOptions {
            separator: import.separator,
            null_key: import.null_key.clone(),
        };
        // The next piece is read while one is written.
        let (send, pieces) = mpsc::channel(1);
        let mut memory = Memory::new(&proxy.budget);
        let reading = tokio::task::spawn_blocking(move || {
            read(
                &sources,
                &options,
                &schema,
                from,
                &mut memory,
                &mut |piece| {
                    let sent = send.blocking_send(piece);
                    sent.map_err(|_| Failure::internal("nobody takes the rows of a file"))
                },
            )
        });
        Ok(Self {
            pieces,
            reading,
            name,
        })
    }

    async fn next(&mut self) -> Option<Piece> {
        self.pieces.recv().await
    }

    /// Returns how many rows the file has.
    async fn end(self) -> Result<u64, Failure> {
        self.reading.await.unwrap_or_else(|_| {
            // The Parquet decoder panics on some corrupt input.
            Err(Failure::invalid(format!(
                "file {}: it is damaged",
                self.name
            )))
        })
    }
}
