/** The bodies of the API, generated from docs/openapi.json by `npm run types`. */
type Api = import('./openapi.js').components['schemas'];

type Children = import('preact').ComponentChildren;

/** The text fields of a form, by name. */
type Fields = Record<string, string>;

/** What the address of the page names: `#/PAGE/ID/TAB?space=SPACE&QUERY`. */
interface Route {
  page: string;
  id: string;
  tab: string;
  space: string;
  query: Fields;
}

/** A column of a table. Text that `cell` returns is shortened, and its control characters are made visible. */
interface Column<Row> {
  title: string;
  cell: (row: Row) => Children;
  kind?: 'number' | 'actions' | 'wide' | 'select';
}

/** A line of "Needs attention". */
interface Problem {
  level: 'critical' | 'warning';
  text: string;
  detail?: string;
  url: string;
}

/** The state of a GET request. */
interface Resource<Body> {
  data?: Body;
  headers?: Headers;
  etag?: string;
  error?: Error;
  reload: () => void;
}

/** The state of a live stream. */
interface Live {
  activity?: Api['Activity'];
  history?: Api['CallHistory'];
  error?: Error;
  range: string;
  setRange: (range: string) => void;
}

interface LogLine {
  at_ms: number;
  node: string;
  stream: string;
  text: string;
  /** Only stored lines have it. */
  function_id?: string;
}
