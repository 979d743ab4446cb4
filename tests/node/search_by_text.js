// Searches a text in all fields, and prints the keys of the hits: node search_by_text.js URL COLLECTION TEXT.
'use strict';

const { MilvusClient } = require('@zilliz/milvus2-sdk-node');

async function main([url, collection_name, text]) {
  const client = new MilvusClient({ address: url });
  // Without `search_params`, the SDK would name the first vector field.
  const { status, results } = await client.search({ collection_name, data: [text], search_params: { topk: 3 } });
  if (status.code !== 0) throw new Error(status.reason);
  console.log(results.map(hit => hit.id).join(' '));
  await client.closeConnection();
}

main(process.argv.slice(2));
