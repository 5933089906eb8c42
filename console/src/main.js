import { html } from './lib/html.js';
import { App } from './shell/App.js';
import { render } from './vendor/preact.js';

render(html`<${App} />`, document.body);
