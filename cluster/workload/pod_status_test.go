package workload

import (
	"encoding/json"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"weak"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	rowHead   = `{"namespace":"a","name":"p","owner":"/o","later":1,"origin":{"kind":"Deployment"}`
	rowStatus = `,"status":{"created":"2020-01-01T00:00:00Z","node":"n","placement":7`

	rowWithContainers = rowHead + rowStatus +
		`,"containers":[{"name":"a","running":true,"ready":true,"started":"2020-01-01T00:00:01Z"},{"name":"b"}]}}`
)

var rowsWithStatus = []string{
	rowHead + rowStatus + `}}`,
	rowHead + rowStatus + `,"restarts":2,"message":"\"é"}}`,
	rowHead + rowStatus + `,"later":2}}`,
	rowHead + rowStatus + `},"last":{}}`,
	rowHead + `,"data":{"a":1` + rowStatus + `}}` + rowStatus + `}}`,
	rowHead + rowStatus + `},"data":{"a":1` + rowStatus + `}}}`,
	rowWithContainers,
	rowHead + rowStatus + `,"containers":[{"name":"a"},{"name":"b","restarts":1}]}}`,
	rowHead + rowStatus + `,"containers":[{"name":"a","later":1}]}}`,
	rowHead + rowStatus + `,"containers":[{"name":"a"}],"evictions":1}}`,
}

func TestReportChangesNothingElseInTheRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := raftstoretest.New(t, 1).Leader()
		for _, row := range rowsWithStatus {
			store.Put(t.Context(), podPrefix+"a/p", []byte(row))
			_, err := NewTables(store, nil).Pods.Report(t.Context(),
				&Pod{Namespace: "a", Name: "p", Status: PodStatus{Placement: 7}}, func(s *PodStatus) { s.Ready = true })
			kv, _ := store.Get(t.Context(), podPrefix+"a/p")
			var got, want map[string]any
			json.Unmarshal(kv.Value, &got)
			json.Unmarshal([]byte(row), &want)
			want["status"].(map[string]any)["ready"] = true
			if err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%s became %s, %v", row, kv.Value, err)
			}
		}
	})
}

func FuzzCutStatus(f *testing.F) {
	for _, row := range rowsWithStatus {
		f.Add([]byte(row))
	}

	f.Fuzz(func(t *testing.T, row []byte) {
		var s PodStatus
		var want, got struct{ Status json.RawMessage }
		if head, ok := cutStatus(row, &s); ok && json.Unmarshal(row, &want) == nil {
			var whole PodStatus
			json.Unmarshal(want.Status, &whole)
			json.Unmarshal(slices.Concat(head, []byte("1}")), &got)
			if string(got.Status) != "1" || !reflect.DeepEqual(s, whole) {
				t.Errorf("%s and %+v", head, s)
			}
		}
	})
}

func TestCacheKeepsNoWholePod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := raftstoretest.New(t, 1).Leader()
		store.Put(t.Context(), podPrefix+"a/p", []byte(rowsWithStatus[0]))
		store.Put(t.Context(), podPrefix+"b/p", []byte(strings.Replace(rowsWithStatus[0], `"a"`, `"b"`, 1)))

		cache, err := NewTables(store, nil).Pods.OpenCache(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer cache.Close()

		packed, _ := table.GetPacked(cache, "b/p")
		if rows := cache.By(ByNode, "n"); len(rows) != 2 || rows[1].Value != packed.Value() {
			t.Fatalf("two readers do not share a pod: %v", rows)
		}

		read := weak.Make(packed.Value())
		runtime.GC()
		if read.Value() != nil || packed.Value().Key() != "b/p" {
			t.Errorf("it is still there, or has become %+v", packed.Value())
		}
	})
}
