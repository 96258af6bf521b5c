package scenarios

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

const password = "correct horse battery"

func (s *simulation) readsPassword(n *cluster.Node) bool {
	row, err := n.Secrets.Get(s.ctx, "default/db")
	return err == nil && string(row.Value.Data["password"]) == password
}

func TestSecretsAreEncryptedAndEveryNodeReadsThem(t *testing.T) {
	scale.Gate(t)

	dir := t.TempDir()
	simulate(t, cluster.LocalConfig{Nodes: 3, Dir: dir}, func(s *simulation) {
		n := s.Node("n1")
		_, _, err := n.Apply(s.ctx, []byte(`{apiVersion: v1, kind: Secret, stringData: {password: `+password+`}, misplaced: `+password+`,
metadata: {name: db, annotations: {kubectl.kubernetes.io/last-applied-configuration: `+password+`}}}`))
		check(t, err)

		for kv, err := range n.Store.Range(s.ctx, raftstore.Range{}) {
			check(t, err)
			if bytes.Contains(kv.Value, []byte("horse")) {
				t.Errorf("%s has the value: %s", kv.Key, kv.Value)
			}
		}

		text := fmt.Sprintf("%+v %#[1]v", must(n.Secrets.Get(s.ctx, "default/db"))(t))
		if strings.Contains(text, "password") {
			t.Errorf("it is printed as %s", text)
		}

		check(t, s.Node("n3").Shutdown(s.ctx))
		check(t, os.Remove(filepath.Join(dir, "n3", "secrets.key")))
		late := must(s.Start("n3"))(t)
		s.within(time.Minute, "a node with a new key gets the cluster's", func() bool { return s.readsPassword(late) })

		before := must(n.Store.Get(s.ctx, n.Secrets.Prefix()+"default/db"))(t).Value
		check(t, late.Secrets.RotateKey(s.ctx))
		for _, n := range s.Nodes() {
			if !s.readsPassword(n) {
				t.Errorf("%s cannot read it after a rotation", n.Name())
			}
		}

		must(n.Store.Put(s.ctx, n.Secrets.Prefix()+"default/db", before))(t)
		if _, err := n.Secrets.Get(s.ctx, "default/db"); !errors.Is(err, state.ErrSecretLocked) {
			t.Errorf("with the earlier key: %v", err)
		}

		client := state.NewTables(state.Config{Store: n.Store})
		must(client.Secrets.Put(s.ctx, "default/db", cluster.Secret{
			Data: map[string][]byte{"password": []byte(password)},
		}))(t)
		if _, err := client.Secrets.Get(s.ctx, "default/db"); !errors.Is(err, state.ErrSecretLocked) ||
			!s.readsPassword(n) {
			t.Errorf("a program without a key reads %v, and a node must read what it has written", err)
		}

		sealed := must(n.Store.Get(s.ctx, n.Secrets.Prefix()+"default/db"))(t).Value
		must(n.Store.Put(s.ctx, n.Secrets.Prefix()+"other/db", sealed))(t)
		if _, err := n.Secrets.Get(s.ctx, "other/db"); err == nil {
			t.Error("a row that is copied to another namespace opens")
		}

		_, _, err = n.Apply(s.ctx,
			[]byte(`{apiVersion: v1, kind: Secret, metadata: {name: a}, data: {a: horse!, b: [horse]}}`))
		if err == nil ||
			strings.Contains(err.Error(), "horse") {
			t.Errorf("invalid values give %v", err)
		}
	})
}

func TestPodsWaitForTheirConfigurationAndFollowIt(t *testing.T) {
	wait := func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
	onOneNode(t, cluster.Config{Run: wait}, func(s *simulation, n *cluster.Node) {
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{
			EnvFrom: []workload.EnvSource{
				{Secret: "db", Key: "password", Name: "PW"},
				{Field: "spec.nodeName", Name: "NODE"},
				{ConfigMap: "no", Optional: true},
			},
			Volumes: []workload.Volume{
				{
					Name:  "etc",
					Files: []workload.FileSource{{ConfigMap: "app"}, {Secret: "db", Key: "password", Path: "db/pw"}},
				},
			},
		}))(t)

		s.within(time.Minute, "it says what it waits for", func() bool {
			return strings.Contains(s.pod(n, "default/a").Status.Message, `configmap "app" not found`)
		})

		must(n.ConfigMaps.Put(s.ctx, "default/app", cluster.ConfigMap{Data: map[string]string{"a": "1", "b": "2"}}))(t)
		must(n.Secrets.Put(s.ctx, "default/db", cluster.Secret{
			Data: map[string][]byte{"password": []byte(password)},
		}))(t)
		s.within(time.Second, "it starts", func() bool { return len(s.runs()) == 1 })

		r := s.runs()[0]
		read := func(name string) string {
			data, _ := os.ReadFile(filepath.Join(r.VolumeDir("etc"), name))
			return string(data)
		}

		if r.Sourced["PW"] != password || r.Sourced["NODE"] != "n1" || read("a") != "1" || read("b") != "2" ||
			read("db/pw") != password {
			t.Errorf("it has %q, and the files %q, %q and %q", r.Sourced, read("a"), read("b"), read("db/pw"))
		}

		must(n.ConfigMaps.Put(s.ctx, "default/app", cluster.ConfigMap{Data: map[string]string{"a": "3"}}))(t)
		s.within(time.Second, "the files change", func() bool { return read("a") == "3" && read("b") == "" })
		must(n.Pods.Delete(s.ctx, "default/a"))(t)
		s.within(time.Minute, "it is gone", func() bool { return s.countPods(n) == 0 })
		if _, err := os.Stat(r.VolumeDir("etc")); err == nil || s.startsByPod()["default/a"] != 1 {
			t.Errorf("its files: %v; starts: %v", err, s.startsByPod())
		}
	})
}

func TestVariableKeepsItsDefault(t *testing.T) {
	wait := func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
	onOneNode(t, cluster.Config{Run: wait}, func(s *simulation, n *cluster.Node) {
		must(n.ConfigMaps.Put(s.ctx, "default/app", cluster.ConfigMap{
			Data:   map[string]string{"text": "1"},
			Binary: map[string][]byte{"binary": {0}, "needed": {'x'}},
		}))(t)

		pod := workload.Pod{EnvFrom: []workload.EnvSource{
			{ConfigMap: "app"},
			{ConfigMap: "app", Key: "text", Name: "A", Optional: true, Default: new("a")},
			{ConfigMap: "app", Key: "binary", Name: "B", Optional: true, Default: new("b")},
			{Secret: "missing", Key: "k", Name: "C", Optional: true, Default: new("$(NODE_NAME)")},
			{ConfigMap: "app", Key: "needed", Name: "D"},
		}}
		must(n.Pods.Put(s.ctx, "default/a", pod))(t)
		s.within(time.Minute, "it starts", func() bool { return len(s.runs()) == 1 })
		if got := fmt.Sprint(map[string]string(s.runs()[0].Sourced)); got != "map[A:1 B:b C:n1 D:x text:1]" {
			t.Error("it has", got)
		}

		pod.EnvFrom[0].Default = new("for all keys")
		_, err := n.Pods.Put(s.ctx, "default/b", pod)
		expectFieldError(t, err, "envFrom[0].default")
	})
}

func TestSecretsAreInNoLogEventOrPage(t *testing.T) {
	var shown, logged bytes.Buffer
	fail := func(_ context.Context, r cluster.Running) error {
		return fmt.Errorf("it had %v and %v", r.Sourced, r.PullConfigs)
	}

	logger := slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug}))
	onOneNode(t, cluster.Config{Run: fail, Logger: logger}, func(s *simulation, n *cluster.Node) {
		values := map[string][]byte{
			"password":          []byte(password),
			"binary":            []byte(password + "\x00"),
			".dockerconfigjson": []byte(password),
		}

		must(n.Secrets.Put(s.ctx, "default/db", cluster.Secret{Data: values}))(t)
		for name, pod := range map[string]workload.Pod{
			"fails":   {EnvFrom: []workload.EnvSource{{Secret: "db", Key: "password", Name: "PW"}}, PullSecrets: []string{"db"}},
			"binary":  {EnvFrom: []workload.EnvSource{{Secret: "db"}}},
			"missing": {Volumes: []workload.Volume{{Name: "etc", Files: []workload.FileSource{{Secret: "db", Key: "other", Path: "a"}}}}},
		} {
			must(n.Pods.Put(s.ctx, "default/"+name, pod))(t)
		}

		time.Sleep(time.Second)
		for _, path := range []string{"/state.json", "/metrics"} {
			n.Handler().ServeHTTP(&httptest.ResponseRecorder{Body: &shown}, httptest.NewRequest("GET", path, nil))
		}

		fmt.Fprint(&shown, n.Events(), s.dumpRows(n, ""))
	})

	all := shown.String() + logged.String()
	if !strings.Contains(all, "it had (1 variables)") || strings.Contains(all, "horse") ||
		strings.Contains(all, base64.StdEncoding.EncodeToString([]byte(password))) {
		t.Errorf("it has shown:\n%s", all)
	}
}
