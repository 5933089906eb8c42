// Runs `hearth` against the first node, without a credential.

import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { dir, nodes } from './cluster.js';

export function hearth(line, variables) {
  const env = {
    PATH: process.env.PATH,
    DOCKER_HOST: process.env.HEARTH_TEST_DOCKER,
    HOME: dir,
    HEARTH_API: nodes[0].config,
    ...variables,
  };
  return promisify(execFile)(process.env.PROGRAM, line.split(' '), { env, cwd: dir });
}

export const asAdmin = (line) => hearth(line, { HEARTH_TOKEN_FILE: `${dir}/token` });
