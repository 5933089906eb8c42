import { ApplicationPage } from '../pages/applications/ApplicationPage.js';
import { ApplicationsPage } from '../pages/applications/ApplicationsPage.js';
import { AuditPage } from '../pages/audit/AuditPage.js';
import { BackupsPage } from '../pages/backups/BackupsPage.js';
import { CallsPage } from '../pages/calls/CallsPage.js';
import { ClusterPage } from '../pages/cluster/ClusterPage.js';
import { DeadLetterPage } from '../pages/dead-letters/DeadLetterPage.js';
import { DeadLettersPage } from '../pages/dead-letters/DeadLettersPage.js';
import { DomainsPage } from '../pages/domains/DomainsPage.js';
import { EventPage } from '../pages/events/EventPage.js';
import { EventsPage } from '../pages/events/EventsPage.js';
import { ExecutionPage } from '../pages/executions/ExecutionPage.js';
import { ExecutionsPage } from '../pages/executions/ExecutionsPage.js';
import { FunctionPage } from '../pages/function/FunctionPage.js';
import { FunctionsPage } from '../pages/functions/FunctionsPage.js';
import { KeysPage } from '../pages/keys/KeysPage.js';
import { LogsPage } from '../pages/logs/LogsPage.js';
import { MembersPage } from '../pages/members/MembersPage.js';
import { OverviewPage } from '../pages/overview/OverviewPage.js';
import { QueuesPage } from '../pages/queues/QueuesPage.js';
import { SchedulesPage } from '../pages/schedules/SchedulesPage.js';
import { SecretsPage } from '../pages/secrets/SecretsPage.js';
import { SpacesPage } from '../pages/spaces/SpacesPage.js';
import { UsersPage } from '../pages/users/UsersPage.js';

/** The pages, in the order of the navigation. `detail` shows one of the things that a page lists. */
export const PAGES = [
  { group: 'monitor', name: 'overview', title: 'Overview', view: OverviewPage },
  { group: 'monitor', name: 'cluster', title: 'Cluster', view: ClusterPage, isForAdmins: true },
  { group: 'monitor', name: 'domains', title: 'Domains', view: DomainsPage, isForAdmins: true },
  { group: 'monitor', name: 'backups', title: 'Backups', view: BackupsPage, isForAdmins: true },
  { group: 'monitor', name: 'queues', title: 'Queues', view: QueuesPage },
  {
    group: 'monitor',
    name: 'dead-letters',
    title: 'Dead letters',
    view: DeadLettersPage,
    detail: { view: DeadLetterPage },
  },
  {
    group: 'space',
    name: 'applications',
    title: 'Applications',
    view: ApplicationsPage,
    detail: { view: ApplicationPage },
  },
  { group: 'space', name: 'functions', title: 'Functions', view: FunctionsPage, detail: { view: FunctionPage } },
  { group: 'space', name: 'calls', title: 'Calls', view: CallsPage },
  { group: 'space', name: 'logs', title: 'Logs', view: LogsPage },
  { group: 'space', name: 'events', title: 'Events', view: EventsPage, detail: { view: EventPage } },
  { group: 'space', name: 'executions', title: 'Executions', view: ExecutionsPage, detail: { view: ExecutionPage } },
  { group: 'space', name: 'schedules', title: 'Schedules', view: SchedulesPage },
  { group: 'space', name: 'secrets', title: 'Secrets', view: SecretsPage },
  { group: 'space', name: 'members', title: 'Members', view: MembersPage },
  { group: 'space', name: 'audit', title: 'Audit log', view: AuditPage },
  { group: 'access', name: 'spaces', title: 'Spaces', view: SpacesPage },
  { group: 'access', name: 'users', title: 'Users', view: UsersPage, isForAdmins: true },
  { group: 'access', name: 'keys', title: 'API keys', view: KeysPage },
];
