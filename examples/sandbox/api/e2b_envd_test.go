package api_test

import (
	"compress/gzip"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	success  = `"exitCode":0`
	formType = "multipart/form-data; boundary=b"
)

func formOf(names ...string) (form string) {
	for _, name := range names {
		form += "--b\r\nContent-Disposition: form-data; name=file; filename=\"" + name + "\"\r\n\r\ncontent\r\n"
	}
	return form + "--b--\r\n"
}

func gzipped(text string) string {
	var packed strings.Builder
	w := gzip.NewWriter(&packed)
	fmt.Fprint(w, text)
	w.Close()
	return packed.String()
}

// selectProcess returns the field of a request that names the sandbox's only process.
func (c e2bClient) selectProcess() string {
	list := decode[struct{ Processes []struct{ PID int } }](c.expect(processCall+"List", "{}", 200, "pid"))
	return fmt.Sprintf(`"process": {"pid": %d}`, list.Processes[0].PID)
}

func TestE2BProcesses(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(`{"templateID": "base", "envVars": {"A": "box", "B": "box"}}`)
		box.expectStream(processCall+"Start", `{"process": {"cmd": "env", "envs": {"B": "own"}}}`,
			"A=box", "B=own", "USER=user", success)
		box.run("pwd", "/home/user")
		box.run("false", `"exitCode":1`)

		first := meanwhile(func() { box.run("cat", "oneTWO", "keepalive", success) })
		cat := box.selectProcess()
		box.expect(processCall+"SendInput", `{`+cat+`, "input": {"stdin": "b25l"}}`, 200, "")
		time.Sleep(time.Second)

		second := meanwhile(func() { box.expectStream(processCall+"Connect", `{`+cat+`}`, "}TWO", success) })
		box.expect(processCall+"SendInput", `{`+cat+`, "input": {"stdin": "VFdP"}}`, 200, "")
		time.Sleep(30 * time.Second)
		box.expect(processCall+"CloseStdin", `{`+cat+`}`, 200, "")
		first()
		second()
		box.expect(processCall+"SendSignal", `{`+cat+`, "signal": 9}`, 404, "no command runs")

		killed := meanwhile(func() { box.run("cat", `"exitCode":137`) })
		box.expect(processCall+"SendSignal", `{`+box.selectProcess()+`, "signal": "SIGNAL_SIGKILL"}`, 200, "")
		killed()

		box.with("Connect-Timeout-Ms", "1000").run("cat", "deadline_exceeded")
		time.Sleep(time.Second)
		box.expect(processCall+"List", "{}", 200, "{}")

		bare := f.alice.create(`{"templateID": "empty"}`)
		bare.run("env", "USER=root", "HOME=/\n")
		bare.run("/bin/bash", "neither bash nor /bin/sh")
	})
}

func TestE2BOutputGoesOnAfterAGap(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(fromBase)

		// The sandbox keeps 64 KiB.
		box.run("flood", "data_loss", "has succeeded", "bytes of output were lost")
		box.run("mixed", "bytes of output were lost", "xlast", `"exitCode":1`)
		box.expectStream(processCall+"Start", `{"process": {"cmd": "flood"}, "pty": {}}`, "were lost", success)
	})
}

func TestE2BCommandsWaitTheirTurn(t *testing.T) {
	scale.Gate(t)
	runManyCommands(t, 2)
}

func TestE2BThousandsOfCommands(t *testing.T) {
	scale.Nightly(t)
	runManyCommands(t, 25)
}

// runManyCommands has more clients than a sandbox keeps commands.
func runManyCommands(t *testing.T, rounds int) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(fromBase)

		var clients sync.WaitGroup
		for range 80 {
			clients.Go(func() {
				for range rounds {
					box.run("pwd", "/home/user", success)
				}
			})
		}
		clients.Wait()
	})
}

func TestE2BStreamsRideOutARestart(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(fromBase)

		counted := meanwhile(func() { box.run("count", "}0123456789{", success) })
		watched := meanwhile(func() {
			box.with("Connect-Timeout-Ms", "30000").expectStream(fileCall+"WatchDir", "{}",
				`"name":"."`, `"name":"later"`, "deadline_exceeded")
		})

		f.nodes.Node("w1").Close()
		time.Sleep(time.Second)
		must(f.nodes.Start("w1"))

		counted()
		box.write("later", "")
		watched()
	})
}

func TestE2BFiles(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(fromBase)

		box.with("Content-Type", formType).expect("POST /files", formOf("~/a/b", "/c%22"), 200, `"path":"/c\""`)
		box.with("Content-Encoding", "gzip").write("a/packed", gzipped("plain"))
		box.expect("GET /files?path=/home/user/a/packed", "", 200, "plain")

		box.expect(fileCall+"ListDir", `{"depth": 2}`, 200, `"path":"/home/user/a/b","size":"7"`)
		box.expect(fileCall+"MakeDir", `{"path": "a"}`, 409, "already_exists")
		box.expect(fileCall+"Stat", `{"path": "a/b/below"}`, 404, "not_found")
		box.expect("GET /files?path=a/b/below", "", 404, "")

		watcher := box.expect(fileCall+"CreateWatcher", `{"recursive": true, "includeEntry": true}`, 200, "")
		box.expect(fileCall+"Move", `{"source": "a/b", "destination": "a/moved"}`, 200, "FILE_TYPE_FILE")
		box.expect(fileCall+"Remove", `{"path": "a/packed"}`, 200, "")
		time.Sleep(time.Second)

		// The first poll goes to the other server.
		box.expect(fileCall+"GetWatcherEvents", watcher, 200, `"path":"/home/user/a/moved"`)
		box.expect(fileCall+"GetWatcherEvents", watcher, 200, "{}")
		box.expect(fileCall+"RemoveWatcher", watcher, 200, "")
		box.expect(fileCall+"GetWatcherEvents", watcher, 404, "")

		for range 2 * 16 {
			box.expect(fileCall+"CreateWatcher", "{}", 200, "")
		}
		box.expect(fileCall+"CreateWatcher", "{}", 400, "stop one")
	})
}

func TestE2BBadCalls(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(fromBase)
		form, packed := box.with("Content-Type", formType), box.raw().with("Content-Encoding", "gzip")

		box.expect(fileCall+"Stat", `{"path": "\u0000"}`, 400, "path")
		box.expect(fileCall+"Stat", `{} {}`, 400, "one JSON object")
		box.with("Content-Type", "application/proto").expect(fileCall+"Stat", "x", 400, "send JSON")
		box.expect(fileCall+"Remove", `{}`, 400, "path")
		box.expect(fileCall+"Move", `{"destination": "x"}`, 400, "source")
		box.expect(fileCall+"ListDir", `{"depth": -1}`, 400, "Depth")
		box.expect(fileCall+"CreateWatcher", `{"path": "missing"}`, 404, "missing")
		box.expect(fileCall+"GetWatcherEvents", `{"watcherId": "x@nowhere"}`, 404, "no such watcher")

		box.expect(processCall+"SendSignal", `{"signal": [9]}`, 400, "signal")
		box.expect(processCall+"Update", `{"pty": {"size": {"cols": 70000}}}`, 400, "cols")
		box.expectStream(processCall+"Start", `{"tag": "x"}`, "invalid_argument", "tag")
		box.expectStream(processCall+"Start", `null`, "invalid_argument")
		box.expectStream(processCall+"StreamInput", `{}`, "unimplemented")

		box.expect("GET /files?path=/home", "", 400, "")
		box.expect("GET /files?path=x&username=nobody", "", 401, "no user")
		box.expect("POST /files?path=x", "", 400, "Content-Type")
		box.raw().expect("POST /files", "", 400, "path")
		box.raw().with("X-Metadata-A", "é").expect("POST /files?path=x", "", 400, "metadata")
		form.expect("POST /files", strings.TrimSuffix(formOf("x"), "\r\n--b--\r\n"), 400, "body")
		packed.expect("POST /files?path=x", gzipped("cut off")[:15], 400, "body")
		packed.expect("POST /files?path=x", gzipped(strings.Repeat("x", 3<<19)), 507, "")

		box.expect(fileCall+"ListDir", "{}", 200, "{}")
	})
}
