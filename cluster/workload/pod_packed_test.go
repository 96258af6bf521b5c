package workload

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"

	"github.com/clusterparts/clusterparts"
)

func TestBorrowedPodHasNothingOfThePreviousOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		usual := rowHead + rowStatus + `,"phase":"Running"}}`
		rows := []string{
			rowHead + rowStatus + `,"phase":"Running","addrs":["10.0.0.1"],"ready":true}}`,
			usual,
			rowWithContainers,
			usual,
			rowsWithStatus[1],
			usual,
			strings.Replace(usual, `"a"`, `"b"`, 1),
			strings.Replace(usual, `/o`, `/other`, 1),
		}

		store := raftstoretest.New(t, 1).Leader()
		for i, row := range rows {
			store.Put(t.Context(), fmt.Sprint(podPrefix, "a/", i), []byte(row))
		}

		cache, err := NewTables(store, nil).Pods.OpenCache(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer cache.Close()

		buffers := map[*Pod]bool{}
		for ev := range table.WatchBorrowed(cache)(t.Context()) {
			var want *Pod
			json.Unmarshal([]byte(rows[0]), &want)
			if !reflect.DeepEqual(ev.Value, want) {
				t.Errorf("%+v\nwant %+v", ev.Value, want)
			}
			buffers[ev.Value], rows = true, rows[1:]
			if len(rows) == 0 {
				break
			}
		}

		if len(buffers) != 1 {
			t.Errorf("the watch has used %d buffers", len(buffers))
		}
	})
}

func TestHealthyPodWithSeveralContainersIsPacked(t *testing.T) {
	packed := newPodDecoder().decodeWithTemplate([]byte(rowWithContainers))
	if packed == nil || packed.unusual != nil || len(packed.unpack(nil).Status.Containers) != 2 {
		t.Errorf("it is kept as %+v", packed)
	}
}

func TestPodsOfOtherNodesShareATemplate(t *testing.T) {
	d := newPodDecoder()
	decode := func(name, app string) *packedPod {
		row, _ := json.Marshal(Pod{
			Namespace: "default", Name: name, Labels: clusterparts.Labels{"app": app},
			Status: PodStatus{Node: "w" + name, Addrs: []netip.Addr{netip.IPv6Loopback()}, Ready: name == "1"},
		})

		packed := d.decodeRemotePod(row)
		if packed == nil {
			t.Fatalf("%s is not packed", row)
		}
		return packed
	}

	first, other, second := decode("1", "web"), decode("2", "db"), decode("3", "web")
	if first.template != second.template || first.template == other.template {
		t.Errorf("the templates are %p, %p and %p", first.template, other.template, second.template)
	}
}
