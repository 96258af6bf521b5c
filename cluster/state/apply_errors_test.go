package state_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

func TestExportedServiceGetsAnAddressOfThisCluster(t *testing.T) {
	const exported = `{apiVersion: v1, kind: Service, metadata: {name: a, uid: 79d1},
  spec: {clusterIP: 10.96.1.2, clusterIPs: [10.96.1.2], ipFamilies: [IPv4], ipFamilyPolicy: SingleStack, ports: [{port: 80}]}}`
	onStoreAndClient(t, func(l *lab) {
		_, _, err := l.Apply(l.ctx, []byte(strings.Replace(exported, ", uid: 79d1", "", 1)))
		if !errors.Is(err, service.ErrOutside) || strings.Count(err.Error(), "lies in no range") != 1 {
			l.Errorf("an address that somebody has chosen: %v", err)
		}

		var vips []string
		for range 2 {
			if unread := l.apply(exported).Unread; !slices.Equal(unread, []string{"spec.clusterIP"}) {
				l.Errorf("unread: %v", unread)
			}
			row, err := l.Services.Get(l.ctx, "default/a")
			l.check(nil, err)
			vips = append(vips, row.Value.VIPs[0].String())
		}

		if vips[0] != vips[1] || !strings.HasPrefix(vips[0], "127.96.") {
			l.Errorf("applied twice, it has %v", vips)
		}

		if unread := l.apply(strings.ReplaceAll(exported, "10.96.1.2", vips[0])).Unread; len(unread) > 0 {
			l.Errorf("an export of this cluster has unread fields: %v", unread)
		}
	})
}

func TestHostileManifestsGetShortErrors(t *testing.T) {
	const job = "{apiVersion: batch/v1, kind: Job, metadata: {name: a}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, command: [x]}]}}}}"
	onStoreAndClient(t, func(l *lab) {
		for want, text := range map[string]string{
			"aliases expand":  strings.Replace(job, "[x]", "[&s "+strings.Repeat("x", 100_000)+strings.Repeat(", *s", 10_000)+"]", 1),
			"already set":     strings.Repeat("---\na: 1\na: 2\n", 10_000),
			"kind: is":        strings.Repeat("---\nkind: Odd\n", 10_000),
			"and more errors": strings.Repeat("---\n"+strings.Replace(job, "Never", "Soon", 1)+"\n", 100),
		} {
			_, _, err := l.Apply(l.ctx, []byte(text))
			if err == nil || !strings.Contains(err.Error(), want) || strings.Count(err.Error(), "\n") > 50 {
				l.Errorf("want %q in at most 51 lines: %.500v", want, err)
			}
		}

		_, _, err := l.Apply(l.ctx, []byte(job+strings.Repeat(" ", 16<<20)))
		if !errors.Is(err, raftstore.ErrTooLarge) {
			l.Errorf("16 MiB: %v", err)
		}

		l.expectNoKeys("after all were refused")
	})
}

func TestErrorsNameEachObjectInOneWay(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		expectNamed := func(name, text string) {
			l.Helper()
			_, _, err := l.Apply(l.ctx, []byte(text))
			if err == nil || strings.Count(err.Error(), ": "+name+": ") != 1+strings.Count(err.Error(), "\n") {
				l.Errorf("want %s in each line: %v", name, err)
			}
		}

		for _, k := range l.Kinds() {
			name := k.Name + " a"
			if k.Namespaced {
				name = k.Name + " default/a"
			}
			text, _ := sampleOf(k, samples[k.Name].nearMiss)
			expectNamed(name, text)
			expectNamed(name, strings.Replace(text, k.APIVersion, "other.example/v1", 1))
		}

		text, _ := sampleOf(l.kind("Deployment"), "")
		expectNamed("Deployment default/a",
			strings.Replace(text, "{name: c}", "{name: c, volumeMounts: [{name: v, mountPath: /v}]}", 1))
	})
}
