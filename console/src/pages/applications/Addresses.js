import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { ErrorNotice } from '../../components/ErrorNotice.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { Certificate, CertificateHint } from './Certificate.js';

const INTERVAL_MS = 10_000;

/**
 * The domains of an application, each with the certificate of its host.
 * @param {{ application: Api['ApplicationView'] }} props
 */
export function Addresses({ application: { space, domains } }) {
  /** @type {Resource<Api['Domains']>} */
  const list = useResource(spacePath(space, 'domains'), INTERVAL_MS);
  /** @type {Resource<Api['CertificateList']>} */
  const certificates = useResource(spacePath(space, 'certificates'), INTERVAL_MS);

  /** @param {Api['DomainView']} domain */
  const findCertificate = ({ name }) => certificates.data?.certificates.find(({ host }) => host === name.split('/')[0]);

  /** @type {Column<Api['DomainView']>[]} */
  const columns = [
    {
      title: 'Address',
      kind: 'wide',
      cell: ({ urls }) =>
        urls.map((url) => html`<div><a href=${url} target="_blank" rel="noreferrer">${plain(url)}</a></div>`),
    },
    { title: 'Function', cell: ({ functionId }) => html`<${FunctionLink} space=${space} functionId=${functionId} />` },
    {
      title: 'Certificate',
      kind: 'wide',
      cell(domain) {
        const certificate = findCertificate(domain);
        return certificate ? html`<${Certificate} certificate=${certificate} />` : '–';
      },
    },
  ];
  const rows = list.data?.domains.filter(({ name }) => domains?.includes(name));
  return html`
    <${Card} title="Addresses">
      <${Pending} resource=${list} />
      <${ErrorNotice} error=${certificates.error} />
      <${Table} label="Addresses" columns=${columns} rows=${rows} keys=${['name']}>
        <${Empty} title="No domains" command="hearth up">Add <code>domains</code> to a function in hearth.toml, and deploy:<//>
      <//>
      <${CertificateHint} certificates=${rows?.map(findCertificate)} />
    <//>
  `;
}
