package workload

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func TestPoolAndRebalanceSurviveAManifest(t *testing.T) {
	for _, pool := range []*Pool{nil, {}, {Buffer: 3, Max: 7}, {Buffer: Percent(20), Min: 2}} {
		data, err := ToManifest("default/rooms", Set{Pool: pool, Rebalance: true})
		if err != nil {
			t.Fatal(err)
		}

		read, err := FromManifest(data)
		if err != nil || !reflect.DeepEqual(read.Pool, pool) || !read.Rebalance {
			t.Errorf("%s gives %+v, %v", data, read, err)
		}
	}
}

func TestMistakesInTheAnnotationsOfPools(t *testing.T) {
	for _, c := range []struct {
		kind        Kind
		name, value string
	}{
		{Deployment, AnnotationPoolBuffer, ""},
		{Deployment, AnnotationPoolBuffer, "-1"},
		{Deployment, AnnotationPoolBuffer, "100%"},
		{Deployment, AnnotationPoolMin, "10%"},
		{Deployment, AnnotationPoolMax, "1000001"},
		{Deployment, AnnotationRebalance, "yes"},
		{StatefulSet, AnnotationPoolBuffer, "1"},
		{DaemonSet, AnnotationRebalance, "true"},
	} {
		set := Set{Kind: c.kind}
		before, _ := ToManifest("default/rooms", set)
		after, _ := ToManifest("default/rooms", Set{Kind: c.kind, Annotations: map[string]string{c.name: c.value}})

		if _, _, err := ChangeByManifest(set, before, after); !strings.Contains(fmt.Sprint(err), c.name) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
