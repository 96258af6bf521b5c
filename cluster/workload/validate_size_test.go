package workload

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The largest rows need the largest transactions: a revision has the row and its Set, and a pod or a job comes with it.
func TestTheLargestSetsRun(t *testing.T) {
	scale.Gate(t)

	manifest := func(kind string, value, rest int) []byte {
		text := manifestText(kind, "", "", "env: [{name: A, value: VALUE}]")
		data := strings.Replace(string(yamlToJSON(t, text)), "VALUE", strings.Repeat("a", value), 1)
		data = strings.Replace(data, "@daily", "@every 2s", 1)
		return []byte(`{"status":"` + strings.Repeat("a", rest) + `",` + data[1:])
	}

	const half = maxRowBytes/2 - 1<<10
	for _, kind := range []string{"Deployment", "CronJob"} {
		inUpgradeLab(t, kind, manifestPrefix, func(l *upgradeLab) {
			key := kind + "/default/web"
			l.startLeading(FromManifest)
			l.check(l.Manifests.Put(l.Context(), key, manifest(kind, half, half)))
			time.Sleep(3 * time.Second)

			var pods int
			for _, err := range l.Pods.All(l.Context()) {
				l.check(nil, err)
				pods++
			}
			if pods != 1 {
				l.Errorf("it has %d pods", pods)
			}

			for limit, data := range map[string][]byte{
				"at most 524288": manifest(kind, maxPodBytes, 0),
				"at most 983040": manifest(kind, 1, maxRowBytes),
			} {
				_, err := l.Manifests.Put(l.Context(), key, data)
				if err == nil || !strings.Contains(err.Error(), limit) {
					l.Errorf("want an error with %q: %v", limit, err)
				}
			}
		})
	}
}

func TestReadingEndsWhenTheContainersExceedAPod(t *testing.T) {
	read := func(count, kibEach int) (Pod, error) {
		containers := make([]string, count)
		for i := range containers {
			containers[i] = fmt.Sprintf(
				`{"name":"c%d","image":"a","env":[{"name":"A","value":%q},{"name":"B","value":%q}]}`,
				i, strings.Repeat("a", 1<<10), strings.Repeat("$(A)", kibEach-1))
		}

		p, _, err := PodFromManifest([]byte(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},` +
			`"spec":{"containers":[` + strings.Join(containers, ",") + `]}}`))
		return p, err
	}

	if p, err := read(40, 10); err != nil || len(p.Containers) != 39 {
		t.Errorf("of containers that fit, %d are read: %v", len(p.Containers), err)
	}

	_, err := read(40, 100)
	if err == nil || !strings.Contains(err.Error(), "containers that expand to more than 524288 bytes") {
		t.Errorf("containers that do not fit: %v", err)
	}
}
