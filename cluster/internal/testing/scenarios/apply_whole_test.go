package scenarios

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const configuredApplication = `
{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: hunter2}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {web.conf: listen}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      initContainers:
      - {name: migrate, image: web, env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}]}
      containers:
      - {name: web, image: web, args: [serve], volumeMounts: [{name: etc, mountPath: /etc/web}]}
      volumes: [{name: etc, configMap: {name: web}}]
`

func TestUnreadFollowsTheRunner(t *testing.T) {
	scale.Gate(t)

	var log callLog
	runContainer := func(ctx context.Context, r cluster.Running) error {
		r.Agent.Started(nil)
		if r.Container == "migrate" {
			log.note("migrate", r.Sourced["PASSWORD"])
			return nil
		}
		text, err := os.ReadFile(filepath.Join(r.VolumeDir(r.Mounts[0].Volume), "web.conf"))
		log.note(r.Args[0], string(text))
		<-ctx.Done()
		return err
	}

	run := func(ctx context.Context, r cluster.Running) error { return runner.RunContainers(ctx, r, runContainer) }
	images := attach("images", cluster.Attachment{})
	images.RunImage = run
	for want, cfg := range map[string]cluster.Config{
		"containers[0].args containers[0].volumeMounts initContainers serviceAccountName volumes[0]": {Run: run},
		"serviceAccountName": {Addons: []cluster.Addon{images}},
	} {
		simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
			n := s.Nodes()[0]
			byNode := s.applyText(n, configuredApplication)[2]
			client := state.NewTables(state.Config{Store: n.Store})
			_, byClient, err := client.Apply(s.ctx, []byte(configuredApplication))
			check(t, err)

			for _, unread := range [][]string{
				byNode.Unread, byClient[2].Unread, s.awaitManifest(n, byNode.Key).Unread,
			} {
				if got := strings.ReplaceAll(strings.Join(unread, " "), "spec.template.spec.", ""); got != want {
					t.Errorf("unread: %s\nwant %s", got, want)
				}
			}

			synctest.Wait() // the container is ready before it has read its file
			log.expect(t, "migrate hunter2", "serve listen")
		})
	}
}

func TestAGeneratedNameFollowsFromTheContent(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n := s.Nodes()[0]
		text := func(value string) string {
			return "{apiVersion: v1, kind: ConfigMap, metadata: {generateName: hook-}, data: {a: " + value + "}}"
		}

		keys := []string{
			s.applyText(n, text("x"))[0].Key, s.applyText(n, text(`"x"`))[0].Key, s.applyText(n, text("z"))[0].Key,
		}
		if len(slices.Compact(slices.Clone(keys))) != 2 || keys[0] != keys[1] ||
			!strings.HasPrefix(keys[0], "default/hook-") {
			t.Errorf("keys: %q", keys)
		}

		_, _, err := n.Delete(s.ctx, []byte(text("x")))
		if rows := s.dumpRows(n, "config/maps/"); err != nil || len(rows) != 1 {
			t.Errorf("after one was deleted: %v, %v", rows, err)
		}
	})
}
