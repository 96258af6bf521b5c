package api_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	password   = "plain-to-see"
	withSecret = `{"templateID": "base", "timeout": 3600, "envVars": {"PASSWORD": "` + password + `"},
		"network": {"allowPublicTraffic": false}}`
)

// expectInBackup looks for the tokens and the variable of a sandbox.
func (b e2bBox) expectInBackup(want bool) {
	b.Helper()

	var backup bytes.Buffer
	must(b.nodes.Node("n1").Store.Backup(b.Context(), &backup))

	for _, secret := range []string{password, b.token, b.trafficToken} {
		encoded := base64.RawStdEncoding.EncodeToString([]byte(secret[:12]))
		if got := strings.Contains(backup.String(), secret) || strings.Contains(backup.String(), encoded); got != want {
			b.Errorf("the backup has %q: %t; want %t", secret, got, want)
		}
	}
}

// expectWhole uses all that a sandbox keeps secret, through each server.
func (b e2bBox) expectWhole() {
	b.Helper()
	b.write("work", "kept")

	for range 2 {
		b.run("env", "PASSWORD="+password)
		b.stranger().expect("GET "+signedURL("work", "read", b.token, ""), "", 200, "kept")
		b.alice.expect("GET "+b.path, "", 200, `"trafficAccessToken":"`+b.trafficToken)
		b.alice.expect("GET /v2/sandboxes", "", 200, b.id)
		b.with("E2b-Sandbox-Port", "80").expect("GET /", "", 403, "token")
	}
}

func (f *e2bFixture) countSecrets() int {
	node := f.nodes.Node("n1")
	return must(node.Store.Count(f.Context(), raftstore.Range{Prefix: node.Secrets.Prefix()}))
}

func TestBackupHasNoTokenOrVariable(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(withSecret)
		box.expectInBackup(false)

		// Each of these writes rows.
		f.alice.expect("POST "+box.path+"/timeout", `{"timeout": 600}`, 204, "")
		f.alice.expect("PUT "+box.path+"/network", `{}`, 204, "")
		f.alice.expect("POST "+box.path+"/snapshots", "", 201, "")
		f.alice.expect("POST "+box.path+"/pause", `{"memory": false}`, 204, "")
		f.alice.expect("POST "+box.path+"/connect", "", 201, "")
		forks := decode[[]struct{ Sandbox e2bIdentity }](f.alice.expect("POST "+box.path+"/fork", "", 201, ""))

		must(0, f.nodes.Node("n1").Secrets.RotateKey(f.Context()))

		for _, box := range []e2bBox{box, f.enter(forks[0].Sandbox)} {
			box.expectInBackup(false)
			box.expectWhole()
			f.alice.expect("DELETE "+box.path, "", 204, "")
		}

		if n := f.countSecrets(); n != 0 {
			f.Errorf("%d Secrets are left", n)
		}
	})
}

// storeInPlainText gives the only sandbox the rows that v0.7.0 stored, and deletes its Secret.
func (b e2bBox) storeInPlainText() {
	b.Helper()
	time.Sleep(time.Second) // for the services to finish the sealing at their start

	node := b.nodes.Node("n1")
	for kv, err := range node.Store.Range(b.Context(), raftstore.Range{Prefix: "/sandbox/"}) {
		must(0, err)
		isSandbox, isLocation := bytes.Contains(kv.Value, []byte(`"sealed":true`)), strings.HasSuffix(kv.Key, b.id)
		if !isSandbox && !isLocation {
			continue
		}

		row := decode[map[string]any](string(kv.Value))
		row["token"] = b.token
		if isSandbox {
			delete(row, "sealed")
			spec := row["spec"].(map[string]any)
			spec["env"] = map[string]any{"PASSWORD": password}
			spec["visits"] = map[string]any{"allPorts": true, "token": b.trafficToken}
		}

		must(node.Store.Put(b.Context(), kv.Key, must(json.Marshal(row))))
	}

	must(node.Secrets.Delete(b.Context(), "sandboxes/sandbox-"+b.id))
}

func TestServiceSealsRowsInPlainTextAtItsStart(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(withSecret)
		box.storeInPlainText()
		box.expectInBackup(true)
		box.expectWhole()

		wait := meanwhile(func() { box.run("count", "0123456789", "exit status 0") })
		<-f.handlers
		f.startService("n1")
		wait()

		box.expectInBackup(false)
		box.expectWhole()
	})
}

// compat: v0.8.0
func TestServiceTellsServersOfTheLastReleaseToSeal(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		time.Sleep(time.Second)
		if _, err := f.nodes.Node("n1").Store.Get(f.Context(), "/sandbox/sealing"); err != nil {
			f.Error(err)
		}
	})
}

// Stores have Secrets like this one since v0.8.0, so never edit it.
func TestStoredSecretOpensWhole(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(withSecret)
		stored := state.Secret{Data: map[string][]byte{
			"token":         []byte("stored-token"),
			"visitor-token": []byte("stored-visitor-token"),
			"env":           []byte(`{"PASSWORD":"stored-password"}`),
		}}
		must(f.nodes.Node("n1").Secrets.Put(f.Context(), "sandboxes/sandbox-"+box.id, stored))
		time.Sleep(time.Second)

		box = f.enter(decode[e2bIdentity](f.alice.expect("POST "+box.path+"/connect", "", 200, "")))
		if box.token != "stored-token" || box.trafficToken != "stored-visitor-token" {
			f.Errorf("the tokens are %q and %q", box.token, box.trafficToken)
		}
		box.run("env", "PASSWORD=stored-password")
	})
}

func TestSandboxWithoutItsSecretKeepsItsFilesAndOpensNothing(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		box := f.alice.create(withSecret)
		box.write("work", "kept")

		// So does a restore without secrets.key.
		must(f.nodes.Node("n1").Secrets.Delete(f.Context(), "sandboxes/sandbox-"+box.id))
		box.with("X-Access-Token", "").expect("GET /files?path=work", "", 401, "")

		<-f.handlers
		f.startService("n1")
		time.Sleep(time.Second)

		renewed := f.enter(decode[e2bIdentity](f.alice.expect("POST "+box.path+"/connect", "", 200, "")))
		renewed.expect("GET /files?path=work", "", 200, "kept")
		renewed.with("E2b-Sandbox-Port", "80").expect("GET /", "", 404, "not exposed")
	})
}
