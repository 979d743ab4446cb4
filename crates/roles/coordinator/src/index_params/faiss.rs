//! The index type `FAISS`, whose parameter `faiss_index_name` is a string of Faiss's index factory.

use holdfast_types::Failure;

use super::ParamMap;

const FACTORY: &str = "faiss_index_name";
/// Prefixes of the factory string's other components: transforms, codes and refinements. They trade
/// exactness for size or speed, and have no effect here.
const OTHERS: [&str; 14] = [
    "Flat", "RFlat", "Refine", "SQ", "PQ", "OPQ", "PCA", "RR", "ITQ", "L2norm", "LSH", "RaBitQ",
    "RQ", "Hash",
];

/// The index type that comes closest to the string, with its parameters. Binary indexes have the same
/// components, each after a `B`.
pub(super) fn closest(params: &ParamMap) -> Result<(&'static str, ParamMap), Failure> {
    let factory = params.get(FACTORY).filter(|factory| !factory.is_empty());
    let factory = factory.ok_or_else(|| {
        Failure::invalid(format!(
            "{FACTORY} is required for the index type FAISS, such as \"IVF256,Flat\""
        ))
    })?;
    let mut index_type = "FLAT";
    let mut params = params.clone();
    for component in factory.split(',').map(str::trim) {
        let component = component.strip_prefix('B').unwrap_or(component);
        // What follows an underscore says how lists are found, or how a graph stores vectors.
        let head = component.split('_').next().unwrap_or(component);
        let number = |name: &str| head.strip_prefix(name).filter(|n| n.parse::<u32>().is_ok());
        if let Some(lists) = number("IVF") {
            index_type = "IVF_FLAT";
            params.insert("nlist".to_owned(), lists.to_owned());
        } else if let Some(links) = number("HNSW").or((head == "HNSW").then_some("32")) {
            index_type = "HNSW";
            params.insert("M".to_owned(), links.to_owned());
        } else if !OTHERS.iter().any(|name| head.starts_with(name)) {
            let shown: String = factory.chars().take(64).collect();
            return Err(Failure::invalid(format!(
                "{FACTORY}: could not parse index string {shown}: use Flat, IVF or HNSW, as in \"IVF256,Flat\""
            )));
        }
    }
    Ok((index_type, params))
}
