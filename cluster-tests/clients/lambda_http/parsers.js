// Checks an event with Powertools' schema for its shape, and writes it to the file that RECEIVED names.

const { renameSync, writeFileSync } = require('node:fs');
const { EventBridgeSchema, S3Schema, SnsSchema } = require('@aws-lambda-powertools/parser/schemas');

exports.handler = async (event) => {
  const record = event.Records?.[0];
  (record ? (record.Sns ? SnsSchema : S3Schema) : EventBridgeSchema).parse(event);
  const file = process.env.RECEIVED;
  writeFileSync(`${file}.new`, JSON.stringify(event));
  renameSync(`${file}.new`, file);
};
