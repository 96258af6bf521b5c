package crd

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func FuzzJSONPath(f *testing.F) {
	o, _ := kube.Decode(
		[]byte(`{"a": {"b.c/d": 1}, "list": [{"type": "A", "n": 1}, {"type": "B c", "n": 2, "on": true}]}`),
	)
	for text, want := range map[string]string{
		`.a.b\.c/d`:                   "1",
		`.a['b\.c/d']`:                "1",
		`.a.*`:                        "1",
		`.a`:                          `{"b.c/d":1}`,
		`.a.missing.more`:             "",
		`.list[1].n`:                  "2",
		`.list[2].n`:                  "",
		`.list[-1:].n`:                "2",
		`.list[*].on`:                 "true",
		`.list[?(@.type == 'B c')].n`: "2",
		`.list[?(@.type!="A")].n`:     "2",
		`.list[?(@.n==1)].type`:       "A",
		`.list[?(@.on)].n`:            "2",
	} {
		f.Add(text)
		if path, err := parseJSONPath(text); err != nil || textOf(path.findFirst(o.Object)) != want {
			f.Errorf("%s gives %v, %v; want %s", text, path.findFirst(o.Object), err, want)
		}
	}

	f.Add("..n")
	f.Fuzz(func(t *testing.T, text string) {
		if path, err := parseJSONPath(text); path.findFirst(o.Object) != nil && err != nil {
			t.Errorf("%q finds something despite %v", text, err)
		}
	})
}
