package api_test

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"
)

const fromBase = `{"templateID": "base"}`

func signedURL(path, operation, token, expiry string) string {
	query := url.Values{"path": {path}}
	text := path + ":" + operation + "::" + token
	if expiry != "" {
		query.Set("signature_expiration", expiry)
		text += ":" + expiry
	}

	sum := sha256.Sum256([]byte(text))
	query.Set("signature", "v1_"+base64.RawStdEncoding.EncodeToString(sum[:]))
	return "/files?" + query.Encode()
}

func TestE2BKeysAreIsolated(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		hers, his := f.alice.create(`{"templateID": "base", "secure": false}`), f.bob.create(fromBase)
		hers.write("secret", "hers")
		f.alice.expect("POST "+hers.path+"/snapshots", `{"name": "saved"}`, 201, "saved")

		for _, route := range []string{
			"GET %s", "DELETE %s", "POST %s/connect", "POST /v2%s/connect", "POST %s/timeout", "POST %s/pause",
			"PUT %s/network", "GET %s/metrics", "POST %s/fork", "POST %s/snapshots",
		} {
			request := fmt.Sprintf(route, hers.path)
			f.bob.expect(request, "{}", 404, "does not exist")
			f.stranger().with("X-API-Key", hers.token).expect(request, "{}", 401, "")
		}

		if list := f.bob.expect("GET /v2/sandboxes", "", 200, his.id); strings.Contains(list, hers.id) {
			f.Error("Bob's list has Alice's sandbox")
		}
		f.bob.expect("GET /snapshots?sandboxID="+hers.id, "", 200, "[]")
		f.bob.expect("POST /v2/sandboxes", `{"templateID": "saved"}`, 404, "neither")
		f.bob.expect("POST /v2/sandboxes", `{"templateID": "../alice/saved"}`, 404, "neither")
		f.bob.expect("DELETE /templates/saved", "", 404, "")

		for _, token := range []string{"", his.token, f.bob.header.Get("X-API-Key")} {
			intruder := hers.with("X-Access-Token", token)
			intruder.expect("GET /health", "", 401, "")
			intruder.expect("GET /files?path=secret", "", 401, "")
			intruder.expect("GET "+signedURL("secret", "read", token, ""), "", 401, "")
			intruder.expect(fileCall+"Stat", "{}", 401, "unauthenticated")
			intruder.run("true", "unauthenticated")
		}

		watcher := hers.expect(fileCall+"CreateWatcher", "{}", 200, "")
		his.expect(fileCall+"GetWatcherEvents", watcher, 404, "no such watcher")
		his.expect(fileCall+"RemoveWatcher", watcher, 404, "no such watcher")

		// A sandbox's host name does not lead to the control API.
		hers.with("X-API-Key", f.alice.header.Get("X-API-Key")).expect("GET /v2/sandboxes", "", 501, "")

		must(0, f.service.RevokeKey(f.Context(), "alice"))
		hers.expect("GET /files?path=secret", "", 502, "")
	})
}

func TestE2BSignatureAllowsOneThing(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		f.alice.create(fromBase)
		box, stranger := f.bob.create(fromBase), f.stranger()

		expiry := fmt.Sprint(time.Now().Unix() + 10)
		read, write := signedURL("one", "read", box.token, expiry), signedURL("one", "write", box.token, "")

		stranger.with("Content-Type", formType).expect("POST "+write, formOf("two"), 200, "/home/user/one")
		stranger.expect("GET "+read, "", 200, "content")

		stranger.raw().expect("POST "+read, "", 401, "")
		stranger.expect("GET "+write, "", 401, "")
		stranger.expect("GET "+read+"&username=root", "", 401, "")
		stranger.expect("GET "+read+"0", "", 401, "")
		stranger.expect("GET "+strings.Replace(read, "=one", "=two", 1), "", 401, "")
		stranger.expect("GET /files?path=one", "", 401, "")
		box.with("X-Access-Token", "").expect(fileCall+"Remove"+strings.TrimPrefix(write, "/files"), "{}", 401, "")

		time.Sleep(11 * time.Second)
		stranger.expect("GET "+read, "", 401, "expired")
	})
}

func TestE2BTokenCountsForItsKeysRate(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		carol := f.newClient("carol", 1)
		box := carol.create(fromBase)
		for range 30 {
			box.send("GET /health", "")
		}

		box.expect(fileCall+"Stat", "{}", 429, "resource_exhausted")
		carol.expect("GET /v2/sandboxes", "", 429, "")
		f.alice.expect("GET /v2/sandboxes", "", 200, "")
	})
}

func TestE2BRefusesWhatItWouldNotHonour(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		for option, status := range map[string]int{
			`"volumeMounts": [{}]`:                      501,
			`"iam": {"tokens": {}}`:                     501,
			`"network": {"rules": {"example.com": []}}`: 501,
			`"network": {"egressProxy": {}}`:            501,
			`"network": {"httpsPorts": [0]}`:            400,
			`"network": {"denyOut": ["example.com"]}`:   400,
			`"network": {"allowOut": ["a b"]}`:          400,
			`"network": {"future": 1}`:                  400,
			`"autoResume": {"enabled": true}`:           400,
			`"future": 1`:                               400,
			`"timeout": -1`:                             400,
			`"timeout": 9223372036854775807`:            400,
			`"envVars": {"a=b": ""}`:                    400,
		} {
			f.alice.expect("POST /v2/sandboxes", `{"templateID": "base", `+option+`}`, status, `"message"`)
		}
		f.alice.expect("GET /v2/sandboxes", "", 200, "[]")

		for _, request := range []string{"POST /v3/templates", "GET /volumes", "DELETE /templates/base"} {
			f.alice.expect(request, "", 501, "is not served")
		}
		for _, field := range []string{"limit", "order", "state", "startedAfter", "metadata"} {
			f.alice.expect("GET /v2/sandboxes?"+field+"=%25", "", 400, field)
		}

		box := f.alice.create(fromBase)
		f.alice.expect("POST "+box.path+"/fork", `{"count": 21}`, 400, "count")
		f.alice.expect("POST "+box.path+"/snapshots", `{"name": "a/b"}`, 400, "name")
		f.alice.expect("GET "+box.path+"/metrics?end=x", "", 400, "end")
	})
}

func TestE2BListsByPages(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		var boxes []e2bBox
		for i := range 3 {
			boxes = append(boxes, f.alice.create(fmt.Sprintf(`{"templateID": "base", "metadata": {"a b": "&%d"}}`, i)))
			time.Sleep(time.Second)
		}

		const list = "GET /v2/sandboxes?limit=1"
		f.alice.expect(list, "", 200, boxes[2].id)
		f.alice.expect(list+"&order=asc", "", 200, boxes[0].id)
		f.alice.expect(list+"&metadata="+url.QueryEscape("a%2520b=%25261"), "", 200, boxes[1].id)
		f.alice.expect(list+"&state=paused", "", 200, "[]")

		token := f.alice.send(list, "").Header().Get("X-Next-Token")
		f.alice.expect("DELETE "+boxes[2].path, "", 204, "")
		f.alice.expect(list+"&nextToken="+token, "", 200, boxes[1].id)
	})
}

func TestE2BPausedSandboxOutlastsItsTimeout(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(`{"templateID": "base", "timeout": 10}`)
		box.write("work", "kept")

		for _, pause := range []time.Duration{20 * time.Second, 0} {
			f.alice.expect("POST "+box.path+"/pause", "", 204, "")
			time.Sleep(pause)

			f.alice.expect("POST "+box.path+"/pause", "", 409, "")
			f.alice.expect("GET "+box.path, "", 200, `"state":"paused"`)
			box.expect("GET /health", "", 502, "")
			box.run("true", box.id, "connect makes it run")

			f.alice.expect("POST /v2"+box.path+"/connect", `{"timeout": 10}`, 201, `"state":"running"`)
			box.expect("GET /files?path=work", "", 200, "kept")
		}

		time.Sleep(20 * time.Second)
		f.alice.expect("GET "+box.path, "", 404, "")
	})
}

func TestE2BRequestWakesASandbox(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(`{"templateID": "base", "timeout": 5, "autoPause": true, "autoResume": {"enabled": true}}`)
		box.write("work", "kept")
		time.Sleep(15 * time.Second)

		box.with("X-Access-Token", "").expect("GET /files?path=work", "", 401, "")
		box.expect("GET /health", "", 502, "asleep")
		box.expect("GET /files?path=work", "", 200, "kept")
		box.expect("GET /health", "", 204, "")
	})
}

func TestE2BForkHasTheFilesAndTheNetwork(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(fromBase)
		box.write("work", "kept")

		const narrow = `{"allow_internet_access": false, "allowOut": ["192.0.2.1"]}`
		f.alice.expect("PUT "+box.path+"/network", narrow, 204, "")

		results := f.alice.expect("POST "+box.path+"/fork", `{"count": 3}`, 201, `"code":429`)
		if strings.Count(results, `"allowInternetAccess":false,"network":{"allowOut":["192.0.2.1/32"]`) != 2 {
			f.Errorf("got %s; want two forks with the present network", results)
		}

		for _, result := range decode[[]struct{ Sandbox *e2bIdentity }](results) {
			if result.Sandbox != nil {
				f.enter(*result.Sandbox).expect("GET /files?path=work", "", 200, "kept")
			}
		}
		f.alice.expect("GET /snapshots", "", 200, "[]")
	})
}

// A client must not conclude that its work is gone.
func TestE2BSilentNodeIsNoEnd(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(fromBase)
		box.write("work", "kept")

		wait := meanwhile(func() { box.run("cat", "aborted", "does not answer") })
		f.nodes.Partition("w1")
		wait()

		box.expect("GET /health", "", 503, "does not answer")
		f.alice.expect("POST "+box.path+"/pause", "", 503, "does not answer")
		f.alice.expect("POST /v2"+box.path+"/connect", "", 503, "does not answer")

		f.nodes.Heal()
		time.Sleep(30 * time.Second)
		box.expect("GET /files?path=work", "", 200, "kept")
		box.expect(processCall+"List", "{}", 200, `"cmd":"cat"`)
	})
}

func TestE2BTakesWhatItsSDKsSend(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(`{"templateID": "base", "timeout": 60, "autoPause": true, "autoPauseMemory": true}`)
		box.write("work", "kept")

		f.alice.expect("POST "+box.path+"/snapshots", `{"name": "1_my_snapshot"}`, 201, `"1_my_snapshot"`)
		f.alice.create(`{"templateID": "1_my_snapshot"}`).expect("GET /files?path=work", "", 200, "kept")
		f.alice.expect("DELETE /templates/1_my_snapshot", "", 204, "")
		f.alice.expect("POST "+box.path+"/snapshots", `{"name": "a/b"}`, 400, "name")

		time.Sleep(2 * time.Minute)
		f.alice.expect("GET "+box.path, "", 200, `"state":"paused"`)
	})
}
