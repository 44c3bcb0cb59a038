// The chat client's access to the REST API. A request whose response needs no conversion is made
// with `call`, and the others through the field of their subject.

import type { WebTransportInfo } from './connection.js'
import { readJson } from './http.js'
import type { Network } from './network.js'
import { FileApi } from './rest/files.js'
import { KeyApi } from './rest/keys.js'
import { ListApi } from './rest/list.js'
import { MessageApi } from './rest/messages.js'
import { PeopleApi } from './rest/people.js'
import { Requests } from './rest/requests.js'
import { Sessions, type SessionOptions } from './rest/sessions.js'
import { route, Transport } from './rest/transport.js'
import type { AccountStore } from './store/account.js'

export interface RestOptions extends SessionOptions {
  network: Pick<Network, 'fetch'>
}

export class RestClient extends Requests {
  readonly list = new ListApi(this)
  readonly messages = new MessageApi(this)
  readonly people = new PeopleApi(this)
  readonly keys = new KeyApi(this, this.people)
  readonly files = new FileApi(this)

  constructor(origin: string, store: AccountStore, options: RestOptions) {
    const transport = new Transport(origin, options.network)
    super(transport, new Sessions(transport, store, options))
  }

  /** Returns a node's WebTransport info; undefined if it offers none. */
  async webTransport(baseUrl: string): Promise<WebTransportInfo | undefined> {
    try {
      return await readJson(
        await this.transport.send(route('get', '/v1/web-transport', { baseUrl })),
      )
    } catch {
      return undefined
    }
  }
}
