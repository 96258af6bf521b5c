package workload

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

func TestOnlyTheFieldItselfDeclinesTheToken(t *testing.T) {
	declining := convertText(t, manifestText("Job", "", "automountServiceAccountToken: false", ""))
	for row, want := range map[string]bool{
		string(encodeTree(Revision{Manifest: declining.Manifest})):       true,
		string(encodeTree(Revision{Pod: Pod{Data: declining.Manifest}})): false,

		`{"object": {"spec": {"automountServiceAccountToken": false}}}`: true,
		`{"object": {"spec": {"automountServiceAccountToken": true}}}`:  false,
		``: false,
	} {
		if schema.DeclinesToken([]byte(row)) != want {
			t.Errorf("%s: want %v", row, want)
		}
	}
}
