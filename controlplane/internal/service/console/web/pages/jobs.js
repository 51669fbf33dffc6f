import { api, path } from "../api.js";
import { DeleteButton, ask } from "../dialog.js";
import { count, duration, mebibytes, parseJSON } from "../format.js";
import { useQuery } from "../hooks.js";
import { Logs } from "../logs.js";
import { Detail, Details, Events, PagedList, column, links, storageFacts } from "../resource.js";
import { Badge, Card, Empty, Loaded, LongTable, Page, Stat, Stats, chips, code, html } from "../ui.js";

const run = (name) => ask({
  title: `Run job ${name}`, button: "Run",
  fields: [{ name: "tasks", label: "Tasks", rows: 6, value: "[{}]", required: true, hint: "A JSON array with the arguments of each task" }],
  async submit({ tasks }) {
    const { executionId } = await api(path`/jobs/${name}/executions`, { method: "POST", body: { tasks: parseJSON(tasks, "The tasks") } });
    location.hash = path`#/jobs/${name}/executions/${executionId}`;
  },
});

const took = ({ metadata: { startedAt, completedAt } }) => startedAt && duration(Math.max(0, new Date(completedAt ?? Date.now()) - new Date(startedAt)));
const tookColumn = { title: "Duration", type: "number", cell: took };
const triggers = (job) => chips(job.spec.triggers?.map(({ type, configuration: c }) => `${type} ${c.schedule ?? c.drive + (c.drivePath ?? "")}`));

const Cancel = ({ of: { status, metadata: { job, id } } }) => ["pending", "running"].includes(status) &&
  html`<${DeleteButton} label="Cancel" kind="execution" name=${id} route=${path`/jobs/${job}/executions/${id}`} text="Its running tasks are stopped." />`;

const Execution = ({ name, id }) => html`
  <${Loaded} query=${useQuery(path`/jobs/${name}/executions/${id}`, 2)}>${(e) => html`
    <div class="row"><h2>Execution ${id}</h2><${Badge} status=${e.status} /><${Cancel} of=${e} /></div>
    <${Stats}>
      <${Stat} label="Succeeded" value=${count(e.stats.success)} note="of ${count(e.stats.total)}" />
      <${Stat} label="Running" value=${count(e.stats.running)} note="at most ${e.spec.parallelism}" />
      <${Stat} label="Failed" value=${count(e.stats.failure)} note="${count(e.stats.retried)} retries" />
      <${Stat} label="Duration" value=${took(e) ?? "–"} />
    <//>
    <${Card} title="Tasks">
      <${LongTable} rows=${e.tasks ?? []} empty=${html`<${Empty} title="No task has started" />`} columns=${[
        { title: "Task", cell: (t) => t.metadata.name }, column.status, tookColumn, { title: "Message", type: "wrap", cell: (t) => t.conditions?.[0].message },
      ]} />
    <//>
    <${Logs} kinds="jobs" name=${name} filter=${{ executionId: `${id}/` }} />`}
  <//>`;

const Executions = ({ name }) => html`
  <${PagedList} route=${path`/jobs/${name}/executions`} title="Executions" searchable=${false} empty=${html`<${Empty} title="This job has not run yet" />`} columns=${[
    { title: "Execution", cell: ({ metadata: { id } }) => html`<a class="name" href=${path`#/jobs/${name}/executions/${id}`}>${id}</a>` },
    column.status,
    { title: "Succeeded", type: "number", cell: ({ stats }) => `${count(stats.success)} of ${count(stats.total)}` },
    tookColumn, column.created,
    { type: "action", cell: (e) => html`<${Cancel} of=${e} />` },
  ]} />`;

const Overview = ({ job, job: { spec, spec: { runtime } } }) => html`
  <${Details} of=${job} facts=${{
    Image: code(runtime.image), Memory: runtime.memory && mebibytes(runtime.memory), "Tasks at once": runtime.maxConcurrentTasks,
    Timeout: runtime.timeout && duration(runtime.timeout * 1000), Retries: runtime.maxRetries ?? 0, Triggers: triggers(job), ...storageFacts(spec),
    Policies: links("policies", spec.policies),
  }} />
  <${Events} of=${job} />`;

const columns = [column.name("jobs"), column.status, { title: "Triggers", cell: triggers }, column.labels, column.created];

export const Jobs = ({ name, tab, item }) => name
  ? html`
    <${Detail} kind="job" kinds="jobs" name=${name} tab=${tab} deletion=${{ text: "Its executions and logs are deleted too." }}
      actions=${() => html`<button class="primary" onClick=${() => run(name)}>Run</button>`}
      tabs=${(job) => ({
        Executions: () => (item ? html`<${Execution} name=${name} id=${item} />` : html`<${Executions} name=${name} />`),
        Logs: () => html`<${Logs} kinds="jobs" name=${name} />`,
        Settings: () => html`<${Overview} job=${job} />`,
      })} />`
  : html`
    <${Page} title="Jobs" about="Batches of tasks that run in parallel, each in its own sandbox.">
      <${PagedList} route="/jobs" columns=${columns}
        empty=${html`<${Empty} title="No jobs yet" command="agentdrive deploy docs/examples/squares-job">Deploy a directory that has a blaxel.toml.<//>`} />
    <//>`;
