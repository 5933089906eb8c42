/** The bodies of the API, generated from docs/openapi.json by `npm run types`. */
type Api = import('./openapi.js').components['schemas'];

type Children = import('preact').ComponentChildren;

/** Access to the source text of JSON, which TypeScript's libraries do not declare yet. */
interface JSON {
  parse(text: string, reviver: (name: string, value: any, context?: { source?: string }) => any): any;
  rawJSON(text: string): unknown;
}

/** The text fields of a form, by name. */
type Fields = Record<string, string>;

/** Submits a dialog, and returns the message of its success. The signal is aborted when the user stops it, or leaves the page. */
type Submit = (fields: Fields, stopped: AbortSignal, context: DialogContext) => Promise<string>;

/** A record as the user saw it, and its path. */
interface OpenedRecord {
  path: string;
  record: any;
}

interface DialogContext extends OpenedRecord {
  /** The header that makes a request fail if the record has changed since the dialog opened. */
  unchanged: Fields;
  /** The idempotency key of the form. */
  key: string;
}

/** What the address of the page names: `#/PAGE/ID/TAB?space=SPACE&QUERY`. */
interface Route {
  page: string;
  id: string;
  tab: string;
  space: string;
  query: Fields;
}

/** A link in the main navigation, and the pages that it groups. */
interface Section {
  title: string;
  icon: string;
  pages: {
    name: string;
    title: string;
    view: Function;
    /** Shows one of the items that `view` lists. */
    detail?: Function;
    isForAdmins?: boolean;
    /** The user's role in the selected space does not restrict this page. */
    isGlobal?: boolean;
  }[];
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
  /** The function whose cause of failure is looked up. */
  subject?: FailingFunction;
}

/** What is known about the health of a function. */
interface FunctionRow {
  space: string;
  functionId: string;
  activity?: Api['FunctionActivity'];
  /** Of a worker, how many replicas it should have. */
  copies?: number;
  finding?: Api['Finding'];
}

/** A function that fails, or did in the last hour. */
interface FailingFunction {
  space: string;
  functionId: string;
  /** Calls that fail now, calls that failed earlier, or instances that exit or fail their health check. */
  symptom: 'calls' | 'earlier calls' | 'instances';
}

/** An application with its releases, newest first, and the number of copies that each of its workers should have. */
type Application = Api['ApplicationView'] & {
  releases: Api['ReleaseView'][];
  workers: Map<string, number>;
  /** The paused functions of its space. */
  pausedIds: string[];
  /** What `hearth doctor` reports about the functions of its space. */
  findings: Api['Finding'][];
};

/** A release, as the charts mark it. */
interface ReleaseMark {
  application: string;
  number: number;
  atMs: number;
  hasFailed: boolean;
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
  instance?: string;
  /** The calls that ran on the instance when it wrote the line. */
  invocations?: string[];
  /** Only stored lines have it. */
  function_id?: string;
  /** Only in a notice that a followed stream has lost or regained the node. */
  connected?: boolean;
}

/** Measured resource usage, summed over `instances`. */
interface MeasuredUsage {
  instances: number;
  cpuCores?: number | null;
  memoryBytes: number;
  instanceMemoryBytesMax: number;
}

/** The resource limits of one instance. */
interface InstanceLimits {
  cpus: number;
  memoryMb: number;
}
