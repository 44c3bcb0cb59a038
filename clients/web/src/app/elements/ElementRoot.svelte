<!-- The content of a custom element: the chat, or why there is none. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type * as api from '../../../elements/index'
  import ChatView from '../ChatView.svelte'
  import { observe } from '../common/observe'
  import { formatProblem } from '../format'
  import { t } from '../i18n'
  import type { Session } from './session.svelte'
  import { textsVersion } from './texts.svelte'

  const { session, onUnread }: { session: Session; onUnread: (unread: api.Unread) => void } =
    $props()
  const total = $derived(session.chat && observe(session.chat.client.unread))
  /**
   * The unread counts of the conversations that the element can show. They are undefined while they
   * are being fetched.
   */
  const unread = $derived.by((): api.Unread | undefined => {
    const { chat } = session
    if (chat?.host.kind === 'chat') {
      const { loading, ...counts } = total!()
      return loading ? undefined : counts
    }
    const { unread = 0, unreadCapped = false } = chat?.current.conversation ?? {}
    return { messages: unread, conversations: Math.min(unread, 1), capped: unreadCapped }
  })
  /**
   * The counts that were last reported, as JSON. They start at zero, because the application shows
   * no badge until it gets a report.
   */
  let reported = JSON.stringify({ messages: 0, conversations: 0, capped: false })

  $effect(() => {
    const now = unread
    if (!now || JSON.stringify(now) === reported) return
    reported = JSON.stringify(now)
    untrack(() => onUnread(now))
  })
</script>

{#key textsVersion()}
  <div class="element-root" lang={t.locale.lang} dir={t.locale.dir}>
    <!-- Unlike `#if`, this leaves the components their own chat while they are destroyed. -->
    {#each session.chat ? [session.chat] : [] as chat (chat)}
      <ChatView {chat} />
    {:else}
      <div class="notice" part="status">
        {#if session.error}
          <div role="alert">
            {#if session.error.code === 'signed_out'}
              <p>{t('app.signedOut')}</p>
            {:else}
              <p>{t('app.failed')}</p>
              <p class="small soft">{formatProblem(session.error.problem)}</p>
            {/if}
          </div>
          {#if session.canStart}
            <button class="main" onclick={() => session.start()}>{t('app.retry')}</button>
          {/if}
        {:else}
          <p class="soft" role="status">{t('app.starting')}</p>
        {/if}
      </div>
    {/each}
  </div>
{/key}

<style>
  .notice {
    display: grid;
    place-content: center;
    justify-items: center;
    gap: 0.8rem;
    height: 100%;
    padding: 1rem;
    text-align: center;
    overflow-wrap: anywhere;
  }
</style>
