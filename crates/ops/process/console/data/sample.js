// A collection of made-up rows, for a first look around.

import { rest } from "../lib/api.js";
import { ask } from "../lib/dialogs.js";
import { go, hrefOf } from "../lib/route.js";
import { input, labelled } from "../lib/widgets.js";
import { definition } from "./create.js";
import { seededRandom } from "./projection.js";

const ROWS = 600;
const DIM = 16;
const ADJECTIVES = ["Silent", "Last", "Hidden", "Northern", "Burning", "Forgotten", "Golden", "Endless"];
const GENRES = Object.entries({
  "science fiction": ["Orbit", "Android", "Galaxy", "Signal"],
  crime: ["Witness", "Alibi", "Verdict", "Detective"],
  travel: ["Harbour", "Railway", "Island", "Desert"],
  cooking: ["Kitchen", "Harvest", "Feast", "Orchard"],
  history: ["Empire", "Dynasty", "Siege", "Republic"],
  poetry: ["Sonnet", "Elegy", "Ballad", "Verse"],
});

function sampleRows() {
  const random = seededRandom();
  const near = (/** @type {number[]} */ centre, /** @type {number} */ spread) =>
    centre.map((value) => value + spread * (random() - random()));
  const centres = GENRES.map(() => near(Array(DIM).fill(0), 1));
  return Array.from({ length: ROWS }, (_, at) => {
    const kind = Math.floor(random() * GENRES.length);
    const [genre, nouns] = GENRES[kind];
    const title = `The ${ADJECTIVES[Math.floor(random() * ADJECTIVES.length)]} ${nouns[at % nouns.length]}`;
    return { id: at + 1, title, genre, year: 1900 + Math.floor(random() * 125), vector: near(centres[kind], 0.8) };
  });
}

/** @param {string} dbName */
export function createSample(dbName) {
  const name = input({ required: true, value: "sample_books" });
  ask({
    title: "Create a sample",
    content: labelled("Name", name, `${ROWS} made-up books, with vectors that are grouped by genre.`),
    action: "Create",
    run: async () => {
      const target = { dbName, collectionName: name.value };
      if ((await rest("collections/has", target)).has) throw new Error(`${name.value} exists: choose another name.`);
      const wanted = definition({ keyType: "Int64", autoId: false, dim: DIM, metricType: "COSINE", isDynamic: false }, [
        ["title", "Searchable text"],
        ["genre", "VarChar"],
        ["year", "Int64"],
      ]);
      await rest("collections/create", { ...target, ...wanted });
      await rest("entities/insert", { ...target, data: sampleRows() });
      go(hrefOf("collection", target));
    },
  });
}
