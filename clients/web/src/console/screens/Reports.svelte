<!-- Reported messages, oldest first, and what a moderator can do about each. -->
<script lang="ts">
  import { SvelteSet } from 'svelte/reactivity'
  import type { Schemas } from '../api'
  import type { Model } from '../model.svelte'
  import Badge from '../parts/Badge.svelte'
  import Pager from '../parts/Pager.svelte'
  import Polled from '../parts/Polled.svelte'
  import { Poll } from '../poll.svelte'
  import { formatTime, t } from '../text'

  type Report = Schemas['Report']

  const { model }: { model: Model } = $props()
  let cursors = $state<string[]>([])
  /** The ids of the messages that were deleted from this screen. A report does not say whether its message still exists. */
  const deleted = new SvelteSet<string>()
  const poll = new Poll((query) => model.api.call('get', '/v1/admin/reports', { query }), undefined, () => ({ after: cursors.at(-1), limit: 20 }))

  const dismiss = ({ id, reporterId, senderId }: Report) =>
    model.ask('dismiss', { reporter: reporterId, user: senderId }, () => model.api.call('delete', '/v1/admin/reports/{id}', { path: { id } }), poll)
  const suspend = ({ senderId: user }: Report) =>
    model.ask('suspend', { user }, () => model.api.call('put', '/v1/admin/users/{user}/suspension', { path: { user } }), poll)
  const deleteMessage = ({ canonicalId: id, senderId: user }: Report) =>
    model.ask('deleteMessage', { id, user }, () => model.api.call('delete', '/v1/admin/messages/{id}', { path: { id } }).then(() => deleted.add(id)), poll)
</script>

<Polled {poll}>
  {#snippet children({ reports, next })}
    {#each reports as report (report.id)}
      <article class="card">
        <div class="toolbar">
          <h2 class="foreign">{t('reports.from', { user: report.senderId })}</h2>
          {#if report.unverified}<Badge tone="degraded">{t('reports.unverified')}</Badge>{/if}
          {#if deleted.has(report.canonicalId)}<Badge tone="good">{t('reports.deleted')}</Badge>{/if}
        </div>
        {#if report.messageText}
          <!-- svelte-ignore a11y_no_noninteractive_tabindex (a keyboard must be able to scroll it) -->
          <blockquote dir="auto" tabindex="0">{report.messageText}</blockquote>
        {/if}
        <dl class="facts">
          {#each report.attachments as name}<dt>{t('reports.attachment')}</dt><dd class="foreign">{name}</dd>{/each}
          <dt>{t('reports.reporter')}</dt><dd class="foreign">{report.reporterId}</dd>
          <dt>{t('reports.reason')}</dt><dd class="foreign">{report.reason || '–'}</dd>
          <dt>{t('column.created')}</dt><dd>{formatTime(report.createdAt)}</dd>
        </dl>
        <div class="actions">
          <button onclick={() => dismiss(report)}>{t('ask.dismiss.action')}</button>
          <button onclick={() => suspend(report)}>{t('reports.suspend')}</button>
          <button class="bad" disabled={deleted.has(report.canonicalId)} onclick={() => deleteMessage(report)}>{t('ask.deleteMessage.action')}</button>
        </div>
      </article>
    {:else}
      <p class="card soft">{t('reports.none')}</p>
    {/each}
    <Pager bind:cursors {next} />
  {/snippet}
</Polled>

<style>
  blockquote {
    max-height: 24rem; margin: 0; padding: 0.6rem 0.9rem; overflow: auto; border-radius: 0.6rem; overflow-wrap: anywhere; white-space: pre-wrap;
    /* A shadow shows that the text continues, since scrollbars may be hidden. The first layer scrolls with the text and covers it at the end. */
    background:
      linear-gradient(var(--raised) 0 0) bottom / 100% 1.5rem no-repeat local,
      linear-gradient(transparent, color-mix(in srgb, var(--ink) 30%, transparent)) bottom / 100% 1.25rem no-repeat,
      var(--raised);
  }
</style>
