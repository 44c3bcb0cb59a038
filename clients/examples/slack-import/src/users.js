import { fitText, NAME_BYTES_MAX } from './limits.js'

/** Stands in for a missing author, and owns a private channel that everybody has left. */
export const UNKNOWN_USER = 'slack-unknown'

const nameOf = ({ profile, real_name: realName, name }) =>
  profile?.display_name || profile?.real_name || realName || name

/** The users of the import. Bots and guests are missing from users.json, and are added as they appear. */
export class Users {
  #bySlackId = new Map()
  #byUserId = new Map()
  #unwritten = []
  #mapping
  #report

  constructor(records, mapping, report) {
    this.#mapping = mapping
    this.#report = report
    // If several Slack accounts are mapped to one user, the account that is added first determines
    // the user's name and state. So add the deleted accounts last.
    for (const record of records) if (!record.deleted) this.#add(record)
    for (const record of records) if (record.deleted) this.#add(record)
    const profiles = records.filter(({ profile }) => profile).length
    report.lost('profiles, apart from the display name', profiles)
  }

  /**
   * Returns the user with the Slack id `id`, as `{ userId, displayName, isSuspended, isAdmin,
   * isGuest, canOwn }`.
   *
   * A user who is not known yet is added as an unlisted user. `name` is used only in that case.
   */
  get(id, name) {
    if (this.#bySlackId.has(id)) return this.#bySlackId.get(id)
    if (id === UNKNOWN_USER) return this.#add({ id, name: 'Unknown user', deleted: true })
    return this.#add({ id, name: id === 'USLACKBOT' ? 'Slackbot' : name, isUnlisted: true })
  }

  /** Returns the users who are known so far. */
  all() {
    return [...this.#byUserId.values()]
  }

  /** Returns the lines of the users who were added since the last call. */
  takeLines() {
    return this.#unwritten.splice(0)
  }

  /** Learns the name of an unlisted author. */
  noteAuthor({ user, user_profile: profile, bot_id: bot, bot_profile: app, username }) {
    const botName = app?.name || username
    if (bot && botName) this.get(user || bot, botName)
    if (user && profile) this.get(user, nameOf({ profile, name: profile.name }))
  }

  #add(record) {
    const keys = [record.id, record.profile?.email]
    const mapped = keys.map((key) => this.#mapping.get(key?.toLowerCase())).find(Boolean)
    const userId = mapped ?? record.id
    const user = this.#byUserId.get(userId) ?? this.#create(userId, record)
    if (!mapped && this.#mapping.size > 0 && user.canOwn)
      this.#report.altered("active users whom --map lacks: under Slack's id", 1, record.id)
    this.#bySlackId.set(record.id, user)
    return user
  }

  #create(userId, record) {
    const displayName = fitText(nameOf(record) || record.id, NAME_BYTES_MAX, this.#report)
    const isSuspended = Boolean(record.deleted)
    const isBot = record.is_bot || record.id === 'USLACKBOT'
    const user = {
      userId,
      displayName,
      isSuspended,
      isAdmin: Boolean(record.is_admin || record.is_owner),
      isGuest: Boolean(record.is_restricted),
      canOwn: !isSuspended && !isBot && !record.isUnlisted,
    }
    this.#byUserId.set(userId, user)
    this.#unwritten.push({
      type: 'user',
      userId,
      displayName,
      ...(isSuspended && { state: 'suspended' }),
    })
    this.#report.kept('users', 1)
    if (isSuspended) this.#report.altered('deactivated users: suspended', 1)
    return user
  }
}
