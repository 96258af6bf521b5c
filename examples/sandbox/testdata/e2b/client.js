// What a user of E2B's SDK does, on an image with neither bash nor /etc/passwd. TestE2BClient runs this file.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { Sandbox, FileNotFoundError, SandboxNotFoundError, TimeoutError } from 'e2b'

// Without these, the SDK would turn to the public service.
assert.match(process.env.E2B_API_URL, /^http:\/\/127\.0\.0\.1:/)
assert.equal(process.env.E2B_SANDBOX_URL, process.env.E2B_API_URL)

const box = await Sandbox.create({ envs: { WHO: 'alice' }, timeoutMs: 3_600_000 })
const run = async (line, options) => (await box.commands.run(line, { timeoutMs: 0, ...options })).stdout
const start = (line, options) => box.commands.run(line, { background: true, timeoutMs: 0, ...options })

async function until(holds) {
  while (!(await holds())) await sleep(100)
}

// The Go test does what is asked, and answers with a line.
async function askOperator(what) {
  console.log(what)
  await once(process.stdin, 'data')
}

async function commands() {
  assert.equal(await run('echo $WHO $USER'), 'alice root\n')
  await assert.rejects(run('echo no >&2; exit 3'), { exitCode: 3, stderr: 'no\n' })
  await assert.rejects(run('true', { user: 'user' }), /has no user "user"/)
  await assert.rejects(run('true', { cwd: '/nowhere' }), /nowhere/)
  await assert.rejects(run('dd if=/dev/zero of=/dev/null count=1 bs=200M'), /memory/)
  assert.equal((await run('head -c 1000000 /dev/zero')).length, 1_000_000)
  await assert.rejects(run('head -c 20000000 /dev/zero; echo end; exit 2'), (e) => e.stdout.endsWith('end\n'))

  const cat = await start('echo $$; cat', { stdin: true })
  await cat.sendStdin('input')
  await cat.closeStdin()
  assert.equal((await cat.wait()).stdout, `${cat.pid}\ninput`)

  await assert.rejects(run('sleep 9999', { timeoutMs: 1000 }), TimeoutError)
  await until(async () => (await box.commands.list()).length === 0)
}

async function terminal() {
  let screen = ''
  const shell = await box.pty.create({ cols: 91, rows: 17, onData: (data) => (screen += Buffer.from(data)) })
  await box.pty.sendInput(shell.pid, Buffer.from('stty size; exit\n'))
  await shell.wait()
  assert.match(screen, /17 91/)
}

async function files() {
  await box.files.write([{ path: '/work/notes', data: 'a day of work' }, { path: '/work/"日本" #1', data: '' }])
  assert.deepEqual((await box.files.list('/work')).map((entry) => entry.name), ['"日本" #1', 'notes'])
  assert.equal(await box.files.exists('/work/notes/x'), false)
  await assert.rejects(box.files.read('/work/notes/x'), FileNotFoundError)

  const answer = await fetch(await box.downloadUrl('/work/notes'))
  assert.equal(await answer.text(), 'a day of work')
}

// The requests of /v1 have only the rights of their user.
async function rightsOfUsers() {
  const headers = { Authorization: `Bearer ${process.env.E2B_API_KEY}` }
  const ask = (method, path, body) =>
    fetch(`${process.env.E2B_API_URL}/v1/sandboxes/${box.sandboxId}/${path}?user=7:8`, { method, headers, body })

  await run('mkdir -m 700 /closed && touch /closed/f')
  for (const request of [
    ['GET', 'files/closed/f'], ['PUT', 'files/closed/f'], ['DELETE', 'files/closed/f'], ['GET', 'stat/closed/f'],
    ['GET', 'list/closed'], ['GET', 'watch/closed'], ['POST', 'move/closed/f', '{"to": "/tmp/f"}'],
    ['GET', 'directories/closed'], ['POST', 'directories/closed/d'], ['PUT', 'directories/closed/d', '\0'.repeat(1024)],
  ]) {
    assert.equal((await ask(...request)).status, 403, `${request[0]} ${request[1]}`)
  }

  await ask('PUT', 'files/tmp/own', 'text')
  assert.equal(await run('stat -c %u:%g /tmp/own'), '7:8\n')
}

// A server in gVisor is reached like the second one: from outside, at the pod's address.
async function ports() {
  await run('httpd -h /work -p 127.0.0.1:81 && httpd -h /work -p $(hostname -i):82')
  for (const port of [81, 82]) {
    const headers = { 'E2b-Sandbox-Id': box.sandboxId, 'E2b-Sandbox-Port': port }
    const answer = await fetch(`${process.env.E2B_SANDBOX_URL}/notes`, { headers })
    assert.equal(await answer.text(), 'a day of work')
  }
}

async function metrics() {
  await until(async () => (await box.getMetrics())[0]?.diskUsed > 0)
}

async function restartOfTheWorker() {
  const changed = new Set()
  const watch = await box.files.watchDir('/work', (event) => changed.add(event.name), { timeoutMs: 0 })
  const counter = await start('i=0; until [ -e /work/stop ]; do echo $((i++)); sleep 0.05; done')

  await askOperator('restart the worker')
  await run('touch /work/stop')

  const lines = (await counter.wait()).stdout.trim().split('\n')
  assert.deepEqual(lines.map(Number), [...lines.keys()])
  await until(() => changed.has('stop'))
  await watch.stop()
}

async function reboot() {
  await askOperator('reboot the worker')
  await until(async () => (await box.getInfo()).state === 'paused')
  await assert.rejects(run('true'), /has ended.*connect/)

  await box.connect()
  assert.equal(await run('cat /work/notes'), 'a day of work')
}

async function fullDisk() {
  // With quotas the write fails, and without them the sandbox ends.
  const failure = await run('dd if=/dev/zero of=/big bs=1M count=80 && sleep 9999').catch((error) => error)
  assert.match(failure.message + failure.stderr, /has ended|quota|space/)

  await box.files.remove('/big')
  await box.connect()
  assert.equal(await run('cat /work/notes'), 'a day of work')
}

async function sleepOfAFork() {
  const [fork] = await box.fork()
  assert.deepEqual(await Sandbox.listSnapshots().nextItems(), [])
  await fork.pause({ keepMemory: false })
  assert.equal(await fork.isRunning(), false)

  await fork.connect()
  assert.equal((await fork.commands.run('echo $WHO; cat /work/notes')).stdout, 'alice\na day of work')
}

async function end() {
  const waiting = await start('sleep 9999')
  assert.equal(await box.kill(), true)
  await assert.rejects(waiting.wait(), TimeoutError)
  await assert.rejects(box.connect(), SandboxNotFoundError)
}

for (const step of [
  commands, terminal, files, rightsOfUsers, ports, metrics, restartOfTheWorker, reboot, fullDisk, sleepOfAFork, end,
]) {
  await step()
  console.log('ok:', step.name)
}
process.exit()
