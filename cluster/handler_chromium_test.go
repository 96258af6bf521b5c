package cluster_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"
)

const browserPatience = 2 * time.Minute

// browser is one tab of a headless Chromium, driven by the DevTools protocol: JSON messages that end in NUL, on descriptors 3 and 4.
type browser struct {
	t        *testing.T
	commands *os.File
	replies  *os.File
	reader   *bufio.Reader
	lastID   int
	session  string
	problems []string // exceptions, and what the console shows
}

func startBrowser(t *testing.T) *browser {
	program, err := exec.LookPath("chromium")
	switch {
	case testing.Short():
		t.Skip("a browser needs real time")
	case runtime.GOOS == "windows":
		t.Skip("os/exec cannot pass further descriptors on Windows")
	case err != nil && os.Getenv("CI") != "":
		t.Fatal(err)
	case err != nil:
		t.Skip("install chromium to test the page: ", err)
	}
	dir, err := os.MkdirTemp("", "chromium") // the path of a socket in it must be short
	check(t, err)
	cmd := exec.Command(program, "--headless", "--remote-debugging-pipe", "--user-data-dir="+dir, "--disable-gpu", "--disable-quic",
		"--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-extensions",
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
		defer time.AfterFunc(30*time.Second, func() { cmd.Process.Kill() }).Stop()
		if cmd.Wait(); t.Failed() {
			t.Logf("chromium: %s", output.Bytes()[max(output.Len()-1000, 0):])
		}
		os.RemoveAll(dir)
	})

	b := &browser{t: t, commands: commands, replies: replies, reader: bufio.NewReader(replies)}
	var tab struct{ TargetID, SessionID string }
	b.callMethod("Target.createTarget", &tab, "url", "about:blank")
	b.callMethod("Target.attachToTarget", &tab, "targetId", tab.TargetID, "flatten", true)
	b.session = tab.SessionID
	b.callMethod("Runtime.enable", nil)
	b.callMethod("Log.enable", nil)
	b.callMethod("Emulation.setFocusEmulationEnabled", nil, "enabled", true)
	return b
}

// callMethod takes the parameters as names and values in turn. It notes the events that arrive before the reply.
func (b *browser) callMethod(method string, result any, pairs ...any) {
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
	b.replies.SetReadDeadline(time.Now().Add(browserPatience))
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
			b.problems = append(b.problems, string(message.Params))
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

// evaluateScript returns the value of an expression, or nil if it throws. In it, $ is querySelector and text(…) an element's text.
func (b *browser) evaluateScript(expression string) any {
	b.t.Helper()
	var reply struct{ Result struct{ Value any } }
	b.callMethod("Runtime.evaluate", &reply, "returnByValue", true, "expression",
		`{ const $ = (s) => document.querySelector(s), text = (s) => $(s).innerText.replace(/\s+/g, " "); try { `+expression+` } catch {} }`)
	return reply.Result.Value
}

func (b *browser) awaitScript(condition string) {
	b.t.Helper()
	for began := time.Now(); b.evaluateScript(condition) != true; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > browserPatience {
			b.t.Fatalf("never true: %s\nconsole: %v\npage: %v", condition, b.problems, b.evaluateScript(`text("body")`))
		}
	}
}

// awaitText waits until an element shows all the texts at once.
func (b *browser) awaitText(selector string, texts ...string) {
	b.t.Helper()
	quoted := must(json.Marshal([]any{selector, texts}))(b.t)
	b.awaitScript(`const [selector, texts] = ` + string(quoted) + `; texts.every((t) => text(selector).includes(t))`)
}

func (b *browser) expectScript(condition string) {
	b.t.Helper()
	if got := b.evaluateScript(condition); got != true {
		b.t.Errorf("%s is %v", condition, got)
	}
}

func (b *browser) expectQuietConsole() {
	b.t.Helper()
	if len(b.problems) > 0 {
		b.t.Errorf("the console shows:\n%s", strings.Join(b.problems, "\n"))
	}
	b.problems = nil
}

// emulateScreen takes the colour scheme, light or dark.
func (b *browser) emulateScreen(width, height int, scheme string) {
	b.t.Helper()
	b.callMethod("Emulation.setDeviceMetricsOverride", nil, "width", width, "height", height, "deviceScaleFactor", 1, "mobile", width < 600)
	b.callMethod("Emulation.setEmulatedMedia", nil, "features", []any{map[string]string{"name": "prefers-color-scheme", "value": scheme}})
}
