// The requests of the tutorial, from an empty database to a search and a branch.

/** @typedef {{title: string, about: string, route: string, body: Row}} Step */

const BOOKS = [
  { id: 1, title: "Dune", year: 1965, vector: [0.9, 0.1, 0.2] },
  { id: 2, title: "Emma", year: 1815, vector: [0.1, 0.9, 0.1] },
  { id: 3, title: "Solaris", year: 1961, vector: [0.8, 0.2, 0.4] },
];

/**
 * @param {string} dbName
 * @returns {Step[]}
 */
export function tutorial(dbName) {
  const [collection, copy] = ["tutorial_books", "tutorial_copy"];
  /** @type {(title: string, about: string, route: string, body?: Row) => Step} */
  const step = (title, about, route, body) => ({
    title,
    about,
    route: `vectordb/${route}`,
    body: { dbName, collectionName: collection, ...body },
  });
  const search = { data: [[1, 0, 0.2]], limit: 2, outputFields: ["title", "year"] };
  return [
    step(
      "Create a collection",
      "With only a dimension, it gets the fields id and vector, an index, and room for any other key.",
      "collections/create",
      { dimension: 3, params: { consistencyLevel: "Strong" } },
    ),
    step("Insert rows", "They are durable and searchable when the answer arrives.", "entities/insert", { data: BOOKS }),
    step("Search", "The hits are the rows whose vectors are nearest to this one.", "entities/search", search),
    step("Search with a filter", "Only rows that pass the filter can be hits.", "entities/search", {
      ...search,
      filter: "year < 1962",
    }),
    {
      title: "Make a branch",
      about: "A branch is a writable copy that shares the files of the original.",
      route: "admin/branch",
      body: { database: dbName, collection, to_collection: copy },
    },
    step("Delete rows", "The branch keeps them, and the timeline can undo the delete.", "entities/delete", {
      filter: "year > 1900",
    }),
    step("Query", "A query finds rows by a filter alone. One book is left.", "entities/query", {
      filter: "year > 0",
      outputFields: ["title"],
    }),
    step("Drop the branch", `To remove the original too, send this again with ${collection}.`, "collections/drop", {
      collectionName: copy,
    }),
  ];
}
