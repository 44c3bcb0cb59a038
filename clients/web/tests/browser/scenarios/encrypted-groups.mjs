// Tests encrypted groups of SDK clients and terminal clients while their members change.
//
// A member must be able to read everything that was sent while it had keys, and no member may be
// blamed for an invalid handshake. `SYNOD_GROUP_SEEDS=1-40` runs more seeds.

import assert from 'node:assert/strict'
import { createClient, group, memoryStorage } from '@synod/sdk'
import { keyPackageCount } from '../support/encryption.mjs'
import {
  account,
  cluster,
  join,
  onCleanup,
  passwordOf,
  scenario,
  until,
} from '../support/harness.mjs'
import { terminalDevice } from '../support/terminal.mjs'

const [FIRST_SEED, LAST_SEED = FIRST_SEED] = (process.env.SYNOD_GROUP_SEEDS ?? '1-2')
  .split('-')
  .map(Number)
const USERS = 5
const STEPS = 12
/**
 * Matches what either client shows when it cannot read a message that it should be able to read, or
 * when it blames a member.
 */
const SIGNS_OF_FAILURE =
  /\((invalid|forged|gone|clear)\)|broke the encryption|hidden:|keys are gone/

/**
 * Returns a function that picks a random item of a list. The same seed gives the same sequence of
 * picks (mulberry32).
 */
function picker(seed) {
  return (items) => {
    seed = (seed + 0x6d2b79f5) | 0
    let bits = Math.imul(seed ^ (seed >>> 15), 1 | seed)
    bits ^= bits + Math.imul(bits ^ (bits >>> 7), 61 | bits)
    return items[((bits ^ (bits >>> 14)) >>> 0) % items.length]
  }
}

// Each kind of device has the methods `open`, `close`, `send` and `shown`. `shown` returns the text
// that the device displays.

function sdkDevice(user, groupId) {
  const storage = memoryStorage()
  const token = () => cluster.backend.createSession(user)
  let client
  let timeline
  onCleanup(() => client?.close())
  return {
    async open() {
      client = await createClient({
        url: cluster.urls[0],
        ca: cluster.ca,
        userId: user,
        token,
        storage,
      })
      timeline = client.timeline(group(groupId), { pageSize: 500 })
      timeline.subscribe(() => {})
    },
    close: () => client.close(),
    encrypt: () => client.encryption.enable(group(groupId)),
    send: (text) => client.enqueue(group(groupId), text),
    shown() {
      const { messages } = timeline.getSnapshot()
      return messages.map(({ text, encryption }) => `${text} (${encryption})`).join('\n')
    },
  }
}

async function rustTerminal(user, groupId) {
  const terminal = await terminalDevice(user)
  return {
    // If the user is not in the group, the terminal client opens the user's conversation with
    // themselves instead. That is enough to make it publish a key package.
    open: (isMember) => terminal.open(isMember ? groupId : user),
    close: terminal.close,
    encrypt: () => terminal.send('/encrypt'),
    send: terminal.send,
    shown: () => terminal.output,
  }
}

/** Drives a group, and remembers what each device must and must not read. */
class Group {
  devices = []
  members = new Set()
  #steps = []
  #conversation
  /**
   * The devices of a member whom the backend has just added. They may not have the group's keys
   * yet, so `write` does not choose them as readers.
   */
  #joining = []

  constructor(id) {
    this.id = id
  }

  /** Creates a device, waits until it has published its key package, and then closes it. */
  async newDevice(user, kind) {
    const known = this.#devicesOf(user).length
    if (known === 0) await account(user, { password: passwordOf(user) })
    const driver = await { sdk: sdkDevice, terminal: rustTerminal }[kind](user, this.id)
    const device = this.adopt(user, `${user}/${kind}${known}`, driver)
    await driver.open(this.members.has(user))
    await until(
      `${device.name} has a key package`,
      async () => (await keyPackageCount({ name: user }, user)) > known,
    )
    await driver.close()
    return device
  }

  adopt(user, name, driver) {
    this.devices.push({ user, name, driver, isPresent: false, expected: [], forbidden: [] })
    return this.devices.at(-1)
  }

  #devicesOf(user) {
    return this.devices.filter((device) => device.user === user)
  }

  get memberDevices() {
    return this.devices.filter(({ user }) => this.members.has(user))
  }

  /** Creates the group, and has `owner` turn encryption on. */
  async create(owner, others) {
    const { conversationId } = await cluster.backend
      .asUser(owner.user)
      .createGroup({ groupId: this.id, name: this.id, members: others })
    this.#conversation = conversationId
    this.members = new Set([owner.user, ...others])
    await this.arrive(owner)
    await owner.driver.encrypt()
    await this.write(owner)
  }

  async arrive(device) {
    if (device.isPresent) return
    this.#steps.push(`${device.name} arrives`)
    await device.driver.open(true)
    device.isPresent = true
  }

  async depart(device) {
    if (!device.isPresent) return
    await this.check(device)
    this.#steps.push(`${device.name} departs`)
    await device.driver.close()
    device.isPresent = false
  }

  /**
   * Makes the user of the device `adder` add `user` to the group. `adder` then gives keys to the
   * new member's devices.
   */
  async add(user, adder) {
    await this.arrive(adder)
    this.#steps.push(`${adder.name} adds ${user}`)
    await cluster.backend.setRole(this.id, adder.user, 'owner')
    await cluster.backend.asUser(adder.user).addMembers(this.id, [user])
    this.members.add(user)
    await until(
      () => `${user} gets keys after:\n${this.#steps.join('\n')}`,
      () => this.#hasLeaf(user),
    )
    await this.write(adder)
  }

  /** Has the backend add `user`. Nobody gives keys to their devices, so each joins by an external commit. */
  async addByBackend(user) {
    this.#steps.push(`the backend adds ${user}`)
    await cluster.backend.addMembers(this.id, [user])
    this.members.add(user)
    this.#joining = this.#devicesOf(user)
    while (this.#joining.length > 0) await this.write(this.#joining.shift())
  }

  /**
   * Returns whether a device of `user` is in the MLS group. It searches the public GroupInfo, which
   * contains the ratchet tree. The tree's leaves are named `user/device`.
   */
  async #hasLeaf(user) {
    const { groupInfo } = await cluster.backend
      .asUser([...this.members][0])
      .request('get', '/v1/conversations/{conversation}/encryption', {
        path: { conversation: this.#conversation },
      })
    return Buffer.from(groupInfo, 'base64').includes(`${user}/`)
  }

  async remove(user) {
    // Let each of the user's devices catch up before the removal, because a removed member is not
    // sent the messages that they missed.
    for (const device of this.#devicesOf(user)) {
      await this.arrive(device)
      await this.depart(device)
      // Reset the messages that the device must show. If the user is added again later, their
      // timeline starts only from then.
      device.expected = []
    }
    this.#steps.push(`${user} is removed`)
    this.members.delete(user)
    await cluster.backend.setRole(this.id, [...this.members][0], 'owner')
    await cluster.backend.removeMember(this.id, user)
  }

  /** Sends a message, and waits until another device has read it, which shows that it is stored. */
  async write(sender) {
    const readers = this.memberDevices.filter(
      (device) => device !== sender && !this.#joining.includes(device),
    )
    const witness = readers.find(({ isPresent }) => isPresent) ?? readers[0]
    await this.arrive(sender)
    await this.arrive(witness)
    const text = `message ${this.#steps.length}.`
    this.#steps.push(`${sender.name} writes ${text}`)
    for (const { expected } of readers) expected.push(text)
    for (const { user, forbidden } of this.devices)
      if (!this.members.has(user)) forbidden.push(text)
    await sender.driver.send(text)
    await this.check(witness).catch(async (error) => {
      console.log(`The sender shows:\n${await sender.driver.shown()}`)
      throw error
    })
    // Wait until every open device has caught up, so that it has the newest keys before it writes.
    // The cluster would accept a message of an earlier epoch, but a device that has joined since
    // that epoch could not read it.
    for (const reader of readers) if (reader.isPresent) await this.check(reader)
  }

  async check({ name, driver, expected, forbidden }) {
    let shown
    const describe = () =>
      `${name} should read ${expected}, and shows:\n${shown}\nafter:\n${this.#steps.join('\n')}`
    await until(describe, async () => {
      shown = await driver.shown()
      return expected.every((text) => shown.includes(text))
    })
    assert.ok(!SIGNS_OF_FAILURE.test(shown), describe())
    assert.ok(!forbidden.some((text) => shown.includes(text)), describe())
  }

  /** Has every device of a member write, and checks what each has read. */
  async finish() {
    for (const device of this.memberDevices) await this.write(device)
    for (const device of this.memberDevices) await this.check(device)
    const list = await cluster.backend
      .asUser([...this.members][0])
      .request('get', '/v1/conversations')
    assert.doesNotMatch(JSON.stringify(list), /message \d+\./, 'the cluster has plaintext')
  }
}

scenario('of four devices the first two leave, and a browser and a terminal go on', async () => {
  const four = new Group('four-devices')
  const [person, first, second, terminal] = await Promise.all([
    join('four-browser'),
    four.newDevice('four-1', 'sdk'),
    four.newDevice('four-2', 'terminal'),
    four.newDevice('four-terminal', 'terminal'),
  ])
  await until('the browser has a key package', () => keyPackageCount(person, person.name))
  four.adopt(person.name, 'the browser', {
    open: () => person.openGroup(four.id),
    send: (text) => person.send(text),
    shown: () => person.page.getByRole('log').innerText(),
  })
  // Add the members one at a time, so that the first two occupy the left half of the ratchet tree.
  await four.create(first, [second.user])
  for (const user of [person.name, terminal.user]) await four.add(user, first)
  await four.finish()
  for (const { user } of [first, second]) await four.remove(user)
  await four.finish()
  // A new device changes the group's keys when it joins. That must also work while half of the
  // ratchet tree is empty.
  await four.write(await four.newDevice(terminal.user, 'sdk'))
  await four.finish()
})

for (const kind of ['sdk', 'terminal']) {
  scenario(`a ${kind} device whose user is added again writes before anybody else`, async () => {
    const again = new Group(`again-${kind}`)
    const owner = await again.newDevice(`again-${kind}-owner`, 'sdk')
    const stays = await again.newDevice(`again-${kind}-stays`, 'sdk')
    const { user } = await again.newDevice(`again-${kind}-returns`, kind)
    await again.create(owner, [stays.user, user])
    await again.remove(user)
    await again.write(owner)
    await again.addByBackend(user)
    await again.finish()
  })
}

for (let seed = FIRST_SEED; seed <= LAST_SEED; seed += 1) {
  scenario(`everybody reads everything in the random group of seed ${seed}`, async () => {
    const pick = picker(seed)
    const random = new Group(`random-${seed}`)
    const users = Array.from({ length: USERS }, (_, at) => `random-${seed}-${at}`)
    const newDevice = (user) => random.newDevice(user, pick(['sdk', 'terminal']))
    for (const user of users) await newDevice(user)
    await random.create(random.devices[0], users.slice(1, pick([2, 3, 4])))
    const write = () => random.write(pick(random.memberDevices))
    const actions = [
      write,
      () => random.depart(pick(random.memberDevices)),
      () => random.arrive(pick(random.memberDevices)),
      async () => {
        const outsider = pick(users.filter((user) => !random.members.has(user)))
        const adder = pick(random.memberDevices)
        if (!outsider) return
        // The terminal has no command to add a member.
        if (adder.name.includes('sdk')) await random.add(outsider, adder)
        else await random.addByBackend(outsider)
      },
      () => random.members.size > 2 && random.remove(pick([...random.members])),
      // Nobody has added the new device, so it joins by an external commit.
      async () => random.write(await newDevice(pick([...random.members]))),
    ]
    for (let step = 0; step < STEPS; step += 1) {
      await pick(actions)()
      if (pick([true, false])) await write()
    }
    await random.finish()
  })
}
