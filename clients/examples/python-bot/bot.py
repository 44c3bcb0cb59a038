import asyncio, os, urllib.request
import synod

def token():  # Your backend opens the session. Here, `synod dev` stands in for it.
    return urllib.request.urlopen(os.environ["SYNOD_TOKENS"] + "?user=bot").read()

async def ask_model(question):  # Call your model's streaming API here.
    for word in f"You said: {question}".split():
        yield word + " "
        await asyncio.sleep(0.1)

async def main():
    url, ca = os.environ["SYNOD_URL"], os.environ.get("SYNOD_CA")
    async with synod.connect(url, "bot-data", "bot", token=token, ca_file=ca) as bot:
        await synod.consume(bot, lambda message: synod.stream(
            bot, message.peer, ask_model(message.text), reply_to=message.seq))

asyncio.run(main())
