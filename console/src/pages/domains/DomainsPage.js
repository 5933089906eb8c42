import { ApplicationLink } from '../../components/ApplicationLink.js';
import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { readBody, useCombined } from '../../lib/resource.js';
import { Certificate, CertificateHint } from '../applications/Certificate.js';

const INTERVAL_MS = 60_000;

/** @typedef {Api['DomainView'] & { certificate?: Api['CertificateStatus'], application?: Api['ApplicationView'] }} Row */

/** @type {Column<Row>[]} */
const COLUMNS = [
  {
    title: 'Address',
    cell: ({ urls }) =>
      urls.map((url) => html`<div><a href=${url} target="_blank" rel="noreferrer">${plain(url)}</a></div>`),
  },
  { title: 'Space', cell: (row) => row.space },
  {
    title: 'Application',
    cell: ({ application }) => (application ? html`<${ApplicationLink} ...${application} />` : '–'),
  },
  { title: 'Function', cell: describeTarget },
  { title: 'Authentication', cell: describeAuthentication },
  {
    title: 'Certificate',
    kind: 'wide',
    cell: ({ certificate }) => (certificate ? html`<${Certificate} certificate=${certificate} />` : '–'),
  },
];

/** The domains of all spaces, each with the certificate of its host. */
export function DomainsPage() {
  const list = useCombined([], readDomains, INTERVAL_MS);
  return html`
    <${Page} title="Domains" about="All spaces" actions=${html`<button onClick=${list.reload}>Refresh</button>`}>
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Domains" columns=${COLUMNS} rows=${list.data} keys=${['name']}>
          <${Empty} title="No domains" command="hearth up">Add <code>domains</code> to a function in hearth.toml, and deploy:<//>
        <//>
        <${CertificateHint} certificates=${list.data?.map((row) => row.certificate)} />
      <//>
    <//>
  `;
}

/** @param {Row} row */
function describeTarget(row) {
  if (row.redirectTo) return `redirects to ${row.redirectTo}`;
  return html`<${FunctionLink} ...${row} />${row.compress ? ', compressed' : ''}`;
}

/** @param {Row} row */
function describeAuthentication(row) {
  const parts = [
    row.requires?.length && `closed: this node cannot enforce ${row.requires.join(', ')}`,
    row.basicAuth && `password of ${row.basicAuth.user}`,
    row.jwt && `JWT from ${row.jwt.issuer}`,
    row.authorizerId && `authorizer ${row.authorizerId}`,
    row.public?.length && `public: ${row.public.join(' ')}`,
  ];
  return parts.filter(Boolean).join(', ') || '–';
}

/** @param {AbortSignal} signal */
async function readDomains(signal) {
  /** @type {Api['CallerAccess']} */
  const { spaces } = await readBody('/v1/access', signal);
  /** @type {Row[]} */
  const rows = [];
  for (const space of spaces) {
    /** @type {Api['Domains']} */
    const { domains } = await readBody(spacePath(space, 'domains'), signal);
    if (domains.length === 0) continue;
    /** @type {Api['CertificateList']} */
    const { certificates } = await readBody(spacePath(space, 'certificates'), signal);
    /** @type {Api['Applications']} */
    const { applications } = await readBody(spacePath(space, 'applications'), signal);
    for (const domain of domains) {
      const certificate = certificates.find(({ host }) => host === domain.name.split('/')[0]);
      const application = applications.find((it) => it.domains?.includes(domain.name));
      rows.push({ ...domain, certificate, application });
    }
  }
  return rows.sort((left, right) => left.name.localeCompare(right.name));
}
