// Package browsertest drives a headless Chromium, for the tests of the page.
package browsertest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

const patience = 2 * time.Minute

// Browser is one tab of a headless Chromium, driven by the DevTools protocol: JSON messages that end in NUL, on
// descriptors 3 and 4.
type Browser struct {
	t        testing.TB
	commands *os.File
	replies  *os.File
	reader   *bufio.Reader
	lastID   int
	session  string
	Problems []string // exceptions, and what the console shows
}

// Start returns a browser that reaches only 127.0.0.1, and ends with the test. It skips the test if there is no
// Chromium.
func Start(t testing.TB) *Browser {
	switch {
	case testing.Short():
		t.Skip("a browser needs real time")
	case runtime.GOOS == "windows":
		t.Skip("os/exec cannot pass further descriptors on Windows")
	}
	program := need.Program(t, "chromium")

	dir, err := os.MkdirTemp("", "chromium") // the path of a socket in it must be short
	check(t, err)

	cmd := exec.Command(program, "--headless", "--remote-debugging-pipe", "--user-data-dir="+dir, "--disable-gpu",
		"--disable-quic",
		"--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
		"--disable-extensions",
		"--disable-dev-shm-usage", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
	if os.Geteuid() == 0 { // it refuses to start otherwise
		cmd.Args = append(cmd.Args, "--no-sandbox")
	}

	theirCommands, commands, err := os.Pipe()
	check(t, err)
	replies, theirReplies, err := os.Pipe()
	check(t, err)
	var output bytes.Buffer
	cmd.Env = append(os.Environ(), "HOME="+dir, "TMPDIR="+dir)
	cmd.ExtraFiles, cmd.Stderr, cmd.WaitDelay = []*os.File{theirCommands, theirReplies}, &output, 10*time.Second
	check(t, cmd.Start())
	theirCommands.Close()
	theirReplies.Close()

	t.Cleanup(func() {
		commands.Close() // which ends it
		replies.Close()
		defer time.AfterFunc(30*time.Second, func() { _ = cmd.Process.Kill() }).Stop()

		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("chromium: %s", output.Bytes()[max(output.Len()-1000, 0):])
		}
		_ = os.RemoveAll(dir)
	})

	b := &Browser{t: t, commands: commands, replies: replies, reader: bufio.NewReader(replies)}
	var tab struct{ TargetID, SessionID string }
	b.Call("Target.createTarget", &tab, "url", "about:blank")
	b.Call("Target.attachToTarget", &tab, "targetId", tab.TargetID, "flatten", true)
	b.session = tab.SessionID
	b.Call("Runtime.enable", nil)
	b.Call("Log.enable", nil)
	b.Call("Emulation.setFocusEmulationEnabled", nil, "enabled", true)
	return b
}

// Call takes the parameters as names and values in turn. It notes the events that arrive before the reply.
func (b *Browser) Call(method string, result any, pairs ...any) {
	b.t.Helper()
	b.lastID++

	params := map[string]any{}
	for i := 0; i < len(pairs); i += 2 {
		params[pairs[i].(string)] = pairs[i+1]
	}

	command := map[string]any{"id": b.lastID, "method": method, "params": params}
	if b.session != "" {
		command["sessionId"] = b.session
	}

	must(b.commands.Write(append(must(json.Marshal(command))(b.t), 0)))(b.t)
	_ = b.replies.SetReadDeadline(time.Now().Add(patience))
	for {
		var message struct {
			ID                    int
			Method                string
			Params, Result, Error json.RawMessage
		}

		data := must(b.reader.ReadBytes(0))(b.t)
		check(b.t, json.Unmarshal(data[:len(data)-1], &message))
		switch message.Method {
		case "Runtime.exceptionThrown", "Runtime.consoleAPICalled", "Log.entryAdded":
			b.Problems = append(b.Problems, string(message.Params))
		}

		if message.ID != b.lastID {
			continue
		}
		if message.Error != nil {
			b.t.Fatalf("%s: %s", method, message.Error)
		}
		if result != nil {
			check(b.t, json.Unmarshal(message.Result, result))
		}

		return
	}
}

// Evaluate returns the value of an expression, or nil if it throws. In it, $ is querySelector and text(…) an element's
// text.
func (b *Browser) Evaluate(expression string) any {
	b.t.Helper()
	var reply struct{ Result struct{ Value any } }
	b.Call("Runtime.evaluate", &reply, "returnByValue", true, "expression",
		`{ const $ = (s) => document.querySelector(s), text = (s) => $(s).innerText.replace(/\s+/g, " "); try { `+
			expression+` } catch {} }`)
	return reply.Result.Value
}

// Await waits until an expression is true.
func (b *Browser) Await(condition string) {
	b.t.Helper()
	for began := time.Now(); b.Evaluate(condition) != true; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > patience {
			b.t.Fatalf("never true: %s\nconsole: %v\npage: %v", condition, b.Problems, b.Evaluate(`text("body")`))
		}
	}
}

// AwaitText waits until an element shows all the texts at once.
func (b *Browser) AwaitText(selector string, texts ...string) {
	b.t.Helper()
	quoted := must(json.Marshal([]any{selector, texts}))(b.t)
	b.Await(`const [selector, texts] = ` + string(quoted) + `; texts.every((t) => text(selector).includes(t))`)
}

// Expect fails the test unless an expression is true.
func (b *Browser) Expect(condition string) {
	b.t.Helper()
	if got := b.Evaluate(condition); got != true {
		b.t.Errorf("%s is %v", condition, got)
	}
}

// ExpectQuietConsole fails the test if there are Problems, and forgets them.
func (b *Browser) ExpectQuietConsole() {
	b.t.Helper()
	if len(b.Problems) > 0 {
		b.t.Errorf("the console shows:\n%s", strings.Join(b.Problems, "\n"))
	}
	b.Problems = nil
}

// EmulateScreen takes the colour scheme, light or dark.
func (b *Browser) EmulateScreen(width, height int, scheme string) {
	b.t.Helper()
	b.Call("Emulation.setDeviceMetricsOverride", nil, "width", width, "height", height, "deviceScaleFactor", 1,
		"mobile", width < 600)
	b.Call("Emulation.setEmulatedMedia", nil, "features", []any{
		map[string]string{"name": "prefers-color-scheme", "value": scheme},
	})
}

// Click waits until an element is visible, and clicks it.
func (b *Browser) Click(selector string) {
	b.t.Helper()
	b.Await(`const e = $(` + strconv.Quote(selector) + `); e.checkVisibility() && (e.click(), true)`)
}

// Reload presses the browser's button, and waits for the new document.
func (b *Browser) Reload() {
	b.t.Helper()
	b.Evaluate(`window.isReplaced = true`)
	b.Call("Page.reload", nil)
	b.Await(`!window.isReplaced && document.readyState === "complete"`)
}

// SaveScreenshot writes a PNG file.
func (b *Browser) SaveScreenshot(path string) {
	b.t.Helper()
	var image struct{ Data []byte }
	b.Call("Page.captureScreenshot", &image)
	check(b.t, os.WriteFile(path, image.Data, 0o644))
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func must[T any](value T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		check(t, err)
		return value
	}
}
