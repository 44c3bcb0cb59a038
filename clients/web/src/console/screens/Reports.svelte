<!--
  Reported messages, oldest first, and what a moderator can do about each. Their content is hostile:
  it is shown only as text, no address in it is a link, and a file can only be saved.
-->
<script lang="ts">
  import { SvelteMap, SvelteSet } from 'svelte/reactivity'
  import { limitGraphemes } from '@synod/sdk/server'
  import { safeFileName, saveBlob } from '../../ui/download'
  import LongText from '../../ui/LongText.svelte'
  import { attempt, type Schemas } from '../api'
  import type { Model } from '../model.svelte'
  import Badge from '../parts/Badge.svelte'
  import Pager from '../parts/Pager.svelte'
  import Polled from '../parts/Polled.svelte'
  import { Poll } from '../poll.svelte'
  import { formatList, formatSize, formatTime, t } from '../text'

  type Report = Schemas['Report']

  const { model }: { model: Model } = $props()
  let cursors = $state<string[]>([])
  /**
   * The ids of the messages that the operator has deleted using this screen. They are tracked here
   * because a report does not say whether its message still exists.
   */
  const deleted = new SvelteSet<string>()
  /**
   * The reactions that the operator has removed using this screen, identified by the message's id
   * and the user.
   */
  const removed = new SvelteSet<string>()
  /**
   * The state of file downloads, keyed by the report's id and the file's URI. The value is empty
   * while the file downloads, and holds the reason if the download fails.
   */
  const downloads = new SvelteMap<string, string>()
  const poll = new Poll(
    (query) => model.api.call('get', '/v1/admin/reports', { query }),
    undefined,
    () => ({ after: cursors.at(-1), limit: 20 }),
  )

  const dismiss = ({ id, reporterId, senderId }: Report) =>
    model.ask(
      'dismiss',
      { reporter: reporterId, user: senderId },
      () => model.api.call('delete', '/v1/admin/reports/{id}', { path: { id } }),
      poll,
    )
  const suspend = ({ senderId: user }: Report) =>
    model.ask(
      'suspend',
      { user },
      () => model.api.call('put', '/v1/admin/users/{user}/suspension', { path: { user } }),
      poll,
    )
  const deleteMessage = ({ canonicalId: id, senderId: user }: Report) =>
    model.ask(
      'deleteMessage',
      { id, user },
      () =>
        model.api
          .call('delete', '/v1/admin/messages/{id}', { path: { id } })
          .then(() => deleted.add(id)),
      poll,
    )
  const removeReaction = ({ canonicalId: id }: Report, user: string) =>
    model.ask(
      'removeReaction',
      { id, user },
      () =>
        model.api
          .call('delete', '/v1/admin/messages/{id}/reactions/{user}', { path: { id, user } })
          .then(() => removed.add(`${id} ${user}`)),
      poll,
    )

  const fileName = (name: string) => safeFileName(name) || t('reports.file')
  const prettyJson = (value: unknown) => JSON.stringify(value, null, 2)

  async function download({ id }: Report, { uri, name }: Schemas['Attachment']) {
    const key = `${id} ${uri}`
    const asset = new URL(uri, location.origin).pathname.split('/').at(-1)!
    downloads.set(key, '')
    const problem = await attempt(async () =>
      saveBlob(
        await model.api.download('/v1/admin/reports/{id}/files/{asset}', { path: { id, asset } }),
        fileName(name),
      ),
    )
    if (problem) downloads.set(key, problem)
    else downloads.delete(key)
  }
</script>

{#snippet longText(text: string)}<LongText
    text={limitGraphemes(text)}
    moreLabel={t('reports.more')}
  />{/snippet}

<Polled {poll}>
  {#snippet children({ reports, next })}
    {#each reports as report (report.id)}
      <article class="card">
        <div class="toolbar">
          <h2 class="foreign">{t('reports.from', { user: report.senderId })}</h2>
          {#if report.unverified}<Badge tone="degraded">{t('reports.unverified')}</Badge>{/if}
          {#if deleted.has(report.canonicalId)}<Badge tone="good">
              {t('reports.deleted')}
            </Badge>{/if}
        </div>
        {#if report.messageText}
          <!-- svelte-ignore a11y_no_noninteractive_tabindex (a keyboard must be able to scroll it) -->
          <blockquote dir="auto" tabindex="0">{@render longText(report.messageText)}</blockquote>
        {/if}
        <dl class="facts">
          {#if report.senderName}<dt>{t('reports.senderName')}</dt>
            <dd class="foreign">{report.senderName}</dd>{/if}
          {#each report.files as file, index (index)}
            {@const state = downloads.get(`${report.id} ${file.uri}`)}
            <dt>{t('reports.file')}</dt>
            <dd class="actions">
              <span class="foreign">
                <bdi>{fileName(file.name)}</bdi>
                <span class="soft small">{formatList([file.type, formatSize(file.size)])}</span>
              </span>
              <button disabled={state === ''} onclick={() => download(report, file)}>
                {t('reports.download')}
              </button>
              {#if state}<span class="problem" role="alert">{state}</span>{/if}
            </dd>
          {/each}
          {#each report.attachments.filter((name) => !report.attachmentURI.includes(name) && !report.files.some((file) => file.name === name)) as name, index (index)}
            <dt>{t('reports.attachment')}</dt>
            <dd class="foreign">{fileName(name)}</dd>
          {/each}
          {#if report.attachmentURI.length > 0}
            <dt>{t('reports.uri')}</dt>
            <dd class="foreign uris">
              <code>{@render longText(report.attachmentURI.join('\n'))}</code>
            </dd>
          {/if}
          {#if report.mentions.length > 0}<dt>{t('reports.mentions')}</dt>
            <dd class="foreign">{formatList(report.mentions)}</dd>{/if}
          {#if report.custom}
            <dt>{t('reports.custom')}</dt>
            <!-- svelte-ignore a11y_no_noninteractive_tabindex (a keyboard must be able to scroll it) -->
            <dd>
              <pre tabindex="0"><code>{@render longText(prettyJson(report.custom))}</code></pre>
            </dd>
          {/if}
          {#each report.reactions as { userId, reaction }, index (index)}
            <dt>{t('reports.reaction')}</dt>
            <dd class="actions">
              <span class="foreign">
                <bdi>{reaction}</bdi>
                <span class="soft small">{t('reports.reactionBy', { user: userId })}</span>
              </span>
              {#if removed.has(`${report.canonicalId} ${userId}`)}<Badge tone="good">
                  {t('reports.reactionRemoved')}
                </Badge>
              {:else if !deleted.has(report.canonicalId)}
                <button class="bad" onclick={() => removeReaction(report, userId)}>
                  {t('ask.removeReaction.action')}
                </button>
              {/if}
            </dd>
          {/each}
          <dt>{t('reports.reporter')}</dt>
          <dd class="foreign">{report.reporterId}</dd>
          <dt>{t('reports.reason')}</dt>
          <dd class="foreign">{@render longText(report.reason || '–')}</dd>
          <dt>{t('column.created')}</dt>
          <dd>{formatTime(report.createdAt)}</dd>
        </dl>
        <div class="actions">
          <button onclick={() => dismiss(report)}>{t('ask.dismiss.action')}</button>
          <button onclick={() => suspend(report)}>{t('reports.suspend')}</button>
          <button
            class="bad"
            disabled={deleted.has(report.canonicalId)}
            onclick={() => deleteMessage(report)}
          >
            {t('ask.deleteMessage.action')}
          </button>
        </div>
      </article>
    {:else}
      <p class="card soft">{t('reports.none')}</p>
    {/each}
    <Pager bind:cursors {next} />
  {/snippet}
</Polled>

<style>
  .facts {
    align-items: baseline;
  }
  dd.actions {
    align-items: baseline;
    justify-content: start;
    gap: 0.2rem 0.7rem;
  }
  .uris {
    white-space: pre-line;
  }
  dd span {
    min-width: 0;
  }
  blockquote,
  pre {
    max-height: 24rem;
    margin: 0;
    padding: 0.6rem 0.9rem;
    overflow: auto;
    border-radius: 0.6rem;
    overflow-wrap: anywhere;
    white-space: pre-wrap;
    /* A shadow shows that the text continues, since scrollbars may be hidden. The first layer scrolls with the text and covers it at the end. */
    background:
      linear-gradient(var(--raised) 0 0) bottom / 100% 1.5rem no-repeat local,
      linear-gradient(transparent, color-mix(in srgb, var(--ink) 30%, transparent)) bottom / 100%
        1.25rem no-repeat,
      var(--raised);
  }
</style>
