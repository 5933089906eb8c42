import { OverviewPage } from '../pages/overview/OverviewPage.js';
import { onDemand } from './on-demand.js';

/**
 * The navigation links, in order. A section with several pages shows them as tabs. URLs name only the page, so moving a
 * page to another section breaks no links. Only the overview is part of the first view.
 * @type {Section[]}
 */
const SECTIONS = [
  { title: 'Overview', icon: 'overview', pages: [{ name: 'overview', title: 'Overview', view: OverviewPage }] },
  {
    title: 'Applications',
    icon: 'applications',
    pages: [
      {
        name: 'applications',
        title: 'Applications',
        view: onDemand(async () => (await import('../pages/applications/ApplicationsPage.js')).ApplicationsPage),
        detail: onDemand(async () => (await import('../pages/applications/ApplicationPage.js')).ApplicationPage),
      },
    ],
  },
  {
    title: 'Functions',
    icon: 'functions',
    pages: [
      {
        name: 'functions',
        title: 'Functions',
        view: onDemand(async () => (await import('../pages/functions/FunctionsPage.js')).FunctionsPage),
        detail: onDemand(async () => (await import('../pages/function/FunctionPage.js')).FunctionPage),
      },
    ],
  },
  {
    title: 'Runs',
    icon: 'runs',
    pages: [
      {
        name: 'calls',
        title: 'Calls',
        view: onDemand(async () => (await import('../pages/calls/CallsPage.js')).CallsPage),
      },
      {
        name: 'executions',
        title: 'Executions',
        view: onDemand(async () => (await import('../pages/executions/ExecutionsPage.js')).ExecutionsPage),
        detail: onDemand(async () => (await import('../pages/executions/ExecutionPage.js')).ExecutionPage),
      },
      {
        name: 'events',
        title: 'Events',
        view: onDemand(async () => (await import('../pages/events/EventsPage.js')).EventsPage),
        detail: onDemand(async () => (await import('../pages/events/EventPage.js')).EventPage),
      },
      {
        name: 'queues',
        title: 'Queues',
        view: onDemand(async () => (await import('../pages/queues/QueuesPage.js')).QueuesPage),
      },
      {
        name: 'dead-letters',
        title: 'Dead letters',
        view: onDemand(async () => (await import('../pages/dead-letters/DeadLettersPage.js')).DeadLettersPage),
        detail: onDemand(async () => (await import('../pages/dead-letters/DeadLetterPage.js')).DeadLetterPage),
      },
    ],
  },
  {
    title: 'Logs',
    icon: 'logs',
    pages: [
      {
        name: 'logs',
        title: 'Logs',
        view: onDemand(async () => (await import('../pages/logs/LogsPage.js')).LogsPage),
      },
    ],
  },
  {
    title: 'Schedules',
    icon: 'schedules',
    pages: [
      {
        name: 'schedules',
        title: 'Schedules',
        view: onDemand(async () => (await import('../pages/schedules/SchedulesPage.js')).SchedulesPage),
      },
    ],
  },
  {
    title: 'Storage',
    icon: 'storage',
    pages: [
      {
        name: 'volumes',
        title: 'Volumes',
        view: onDemand(async () => (await import('../pages/volumes/VolumesPage.js')).VolumesPage),
      },
      {
        name: 'secrets',
        title: 'Secrets',
        view: onDemand(async () => (await import('../pages/secrets/SecretsPage.js')).SecretsPage),
      },
    ],
  },
  {
    title: 'Cluster',
    icon: 'cluster',
    pages: [
      {
        name: 'cluster',
        title: 'Nodes',
        view: onDemand(async () => (await import('../pages/cluster/ClusterPage.js')).ClusterPage),
        isForAdmins: true,
      },
      {
        name: 'domains',
        title: 'Domains',
        view: onDemand(async () => (await import('../pages/domains/DomainsPage.js')).DomainsPage),
        isForAdmins: true,
      },
      {
        name: 'backups',
        title: 'Backups',
        view: onDemand(async () => (await import('../pages/backups/BackupsPage.js')).BackupsPage),
        isForAdmins: true,
      },
    ],
  },
  {
    title: 'Access',
    icon: 'access',
    pages: [
      {
        name: 'members',
        title: 'Members',
        view: onDemand(async () => (await import('../pages/members/MembersPage.js')).MembersPage),
      },
      {
        name: 'spaces',
        title: 'Spaces',
        view: onDemand(async () => (await import('../pages/spaces/SpacesPage.js')).SpacesPage),
        isGlobal: true,
      },
      {
        name: 'users',
        title: 'Users',
        view: onDemand(async () => (await import('../pages/users/UsersPage.js')).UsersPage),
        isForAdmins: true,
        isGlobal: true,
      },
      {
        name: 'keys',
        title: 'API keys',
        view: onDemand(async () => (await import('../pages/keys/KeysPage.js')).KeysPage),
        isGlobal: true,
      },
      {
        name: 'password',
        title: 'Password',
        view: onDemand(async () => (await import('../pages/password/PasswordPage.js')).PasswordPage),
        isGlobal: true,
      },
      {
        name: 'audit',
        title: 'Audit log',
        view: onDemand(async () => (await import('../pages/audit/AuditPage.js')).AuditPage),
      },
    ],
  },
];

/** @param {Api['CallerAccess']} caller */
export function visibleSections({ admin }) {
  const sections = SECTIONS.map((section) => ({
    ...section,
    pages: section.pages.filter((page) => admin || !page.isForAdmins),
  }));
  return sections.filter(({ pages }) => pages.length > 0);
}
