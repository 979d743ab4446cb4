//! Large objects, which are written in steps, behave like the small ones that the library writes.

use std::fs;

use object_store::ObjectStoreExt;

use super::*;

fn content(size: usize, seed: u8) -> Bytes {
    let mut bytes = vec![0; size];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes.into()
}

fn file_names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.collect()
}

#[tokio::test]
async fn a_put_of_any_size_creates_once_or_replaces() {
    for size in [100, BYTES_PER_SYNC + 1, 2 * BYTES_PER_SYNC] {
        let root = tempfile::tempdir().unwrap();
        let folder = LocalFolder::open(root.path()).unwrap();
        let location = Location::from("new/folder/object");
        let has =
            |seed| fs::read(root.path().join(location.as_ref())).unwrap() == content(size, seed);
        let put = |seed, mode: PutMode| {
            let bytes = content(size, seed);
            let chunks = PutPayload::from_iter([bytes.slice(..7), Bytes::new(), bytes.slice(7..)]);
            folder.put_opts(&location, chunks, mode.into())
        };

        put(1, PutMode::Create).await.unwrap();
        let refused = put(2, PutMode::Create).await;
        assert!(
            matches!(refused, Err(Error::AlreadyExists { .. })),
            "{size}"
        );
        assert!(has(1), "{size}");
        put(3, PutMode::Overwrite).await.unwrap();
        assert!(has(3), "{size}");
        assert_eq!(file_names(&root.path().join("new/folder")), ["object"]);
    }
}

#[tokio::test]
async fn only_a_completed_upload_leaves_a_file() {
    let root = tempfile::tempdir().unwrap();
    let folder = LocalFolder::open(root.path()).unwrap();
    let location = Location::from("object");
    let mut uploads = Vec::new();
    for seed in 0..3 {
        let bytes = content(BYTES_PER_SYNC + 100, seed);
        let mut upload = folder.put_multipart(&location).await.unwrap();
        let first = upload.put_part(bytes.slice(..10).into());
        upload.put_part(bytes.slice(10..).into()).await.unwrap();
        first.await.unwrap();
        uploads.push(upload);
    }
    let listed = folder.list_with_delimiter(None).await.unwrap();
    assert_eq!(listed.objects, []);

    uploads[0].abort().await.unwrap();
    assert!(uploads[0].complete().await.is_err());
    uploads[1].complete().await.unwrap();
    drop(uploads);
    assert_eq!(file_names(root.path()), ["object"]);
    let stored = fs::read(root.path().join("object")).unwrap();
    assert!(stored == content(BYTES_PER_SYNC + 100, 1));
}
