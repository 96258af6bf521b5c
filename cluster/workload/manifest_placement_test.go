package workload

import (
	"reflect"
	"testing"
)

func TestReadPodsShareNoPlacement(t *testing.T) {
	for _, placement := range []string{
		`"nodeSelector": {"disk": "ssd"}, "schedulingGates": [{"name": "a"}]`,
		`"nodeName": "n1"`,
		`"tolerations": [{"key": "a", "effect": "NoExecute", "tolerationSeconds": 5}]`,
	} {
		read := func() Pod {
			p, _, err := Runtime{}.ReadPod([]byte(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {` +
				placement + `, "containers": [{"name": "a", "ports": [{"containerPort": 1, "hostPort": 1}],
				"resources": {"requests": {"cpu": "1"}}}]}}`))
			if err != nil {
				t.Fatal(err)
			}
			return p
		}

		var want any
		for round := range 3 {
			p := read()
			if round == 0 {
				want = asTree(p)
			}
			if got := asTree(p); !reflect.DeepEqual(got, want) {
				t.Errorf("after a change of an earlier pod:\ngot  %v\nwant %v", got, want)
			}

			clear(p.Requests)
			clear(p.NodeSelector)
			clear(p.Gates)
			clear(p.HostPorts)
			clear(p.NodeAffinity)
			clear(p.Tolerations)
		}
	}
}
