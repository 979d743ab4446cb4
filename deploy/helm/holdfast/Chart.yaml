apiVersion: v2
name: holdfast
description: A distributed vector database that is compatible with Milvus
type: application
version: 0.7.0
appVersion: latest
kubeVersion: ">=1.30.0-0"
keywords: [vector-database, milvus]
