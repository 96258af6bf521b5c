package state_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Allocations count the readings: each variable costs the reader several, and the rest of a write none.
func TestAWriteReadsItsManifestOnce(t *testing.T) {
	variables := strings.Repeat(`{"name":"A","value":"a"},`, 500)
	spec := `{"containers":[{"name":"a","image":"a","tty":true,"env":[` + variables + `{"name":"B"}]}]}`
	template := `"selector":{"matchLabels":{"a":"a"}},"template":{"metadata":{"labels":{"a":"a"}},"spec":` + spec + `}`

	onStoreAndClient(t, func(l *lab) {
		tables := state.NewTables(state.Config{Store: l.store, Runtime: &workload.Runtime{Containers: true}})
		for name, text := range map[string]string{
			"Pod":        fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"n","name":"a"},"spec":%s}`, spec),
			"Deployment": fmt.Sprintf(`{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"namespace":"n","name":"a"},"spec":{%s}}`, template),
		} {
			kind, err := tables.Kind(name)
			l.check(nil, err)

			errUndo := errors.New("undo")
			reading := testing.AllocsPerRun(2, func() { l.check(workload.Runtime{}.UnreadFields([]byte(text))) })
			writing := testing.AllocsPerRun(2, func() {
				_, _ = l.store.Update(l.ctx, func(tx *raftstore.Tx) error {
					l.check(kind.PutTx(tx, []byte(text)))
					return errUndo
				})
			})

			if readings := writing / reading; readings > 1.8 {
				l.Errorf("writing a %s costs %.1f readings", name, readings)
			}
		}
	})
}

func TestApplyPassesTheAdmitOfItsTable(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		errRefused := errors.New("refused")
		l.Manifests.Admit = func(*raftstore.Tx, string, *json.RawMessage, *json.RawMessage) error { return errRefused }

		_, _, err := l.Apply(l.ctx, []byte(`{apiVersion: batch/v1, kind: Job, metadata: {name: a},
  spec: {template: {spec: {restartPolicy: Never, containers: [{name: a}]}}}}`))
		if !errors.Is(err, errRefused) {
			l.Error(err)
		}
	})
}
