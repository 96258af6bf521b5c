package manifest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
)

type doc struct {
	TypeMeta
	Metadata Meta   `json:"metadata"`
	Status   Unread `json:"status"`
	Spec     struct {
		Ports []struct {
			Name   string       `json:"name"`
			Port   int32        `json:"port"`
			Target *IntOrString `json:"targetPort"`
		} `json:"ports"`
		Selector map[string]string `json:"selector"`
		On       *bool             `json:"on"`
		Weight   uint8             `json:"weight"`
		Ratio    float64           `json:"ratio"`
		IPs      []string          `json:"ips"`
	} `json:"spec"`
}

func formatFaults(fs []Fault) string {
	var s []string
	for _, f := range fs {
		s = append(s, f.String())
	}
	return strings.Join(s, "\n")
}

func TestDecode(t *testing.T) {
	for _, c := range []struct{ name, in, want string }{
		{"good", `{"apiVersion":"v1","kind":"X","metadata":{"name":"a","creationTimestamp":null,"managedFields":[{"f:x":{}}]},
			"spec":{"ports":[{"port":80,"targetPort":"web"},{"port":1,"targetPort":2}],"ratio":1,"on":null},"status":{"any":[1,{"thing":null}]}}`, ""},
		{"syntax", `{"spec":}`, "not JSON: invalid character '}' looking for beginning of value (at byte 9)"},
		{"empty", ``, "not JSON: unexpected end of JSON input (at byte 0)"},
		{"list", ` []`, "must be a JSON object"},
		{"null", `null`, "must be a JSON object"},
		{"trailing", `{} {}`, "not JSON: invalid character '{' after top-level value (at byte 4)"},
		{"case", `{"Spec":{},"spec":{"Ports":[]}}`, "Spec: unknown field, perhaps spec\nspec.Ports: unknown field, perhaps ports"},
		{"unknown", `{"spec":{"ports":[{"port":1},{"prot":2}]}}`, "spec.ports[1].prot: unknown field, perhaps port"},
		{
			"duplicates",
			`{"spec":{"on":true,"on":true,"ports":[{"port":1,"port":1}]},"metadata":{"labels":{"a":"1","a":"2"}}}`,
			"metadata.labels.a: duplicate field\nspec.on: duplicate field\nspec.ports[0].port: duplicate field",
		},
		{"types, all at once", `{"metadata":{"labels":{"a":1},"creationTimestamp":"now","nam":"x"},
			"spec":{"ports":[{"port":"80"},{"port":80.5,"targetPort":1.5},{"port":3000000000},{"port":8e1}],"on":"yes","weight":-1,"ratio":"x","ips":{},"selector":[]}}`,
			`metadata.creationTimestamp: is the string "now": Time.UnmarshalJSON: ` + "" + `*
metadata.labels.a: is the number 1, must be a string
metadata.nam: unknown field, perhaps name
spec.ips: is an object, must be a list
spec.on: is the string "yes", must be true or false
spec.ports[0].port: is the string "80", must be a whole number
spec.ports[1].port: is the number 80.5, must be a whole number
spec.ports[1].targetPort: is the number 1.5: must be a whole number of 32 bits or a string
spec.ports[2].port: 3000000000 is out of range: must fit 32 bits
spec.ports[3].port: is the number 80.0, must be a whole number
spec.ratio: is the string "x", must be a number
spec.selector: is a list, must be an object
spec.weight: -1 is out of range: must be from 0 and fit 8 bits`},
		{"a label may hold any key", `{"metadata":{"labels":{"Spec":"x","kubernetes.io/os":"linux"}}}`, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			var d doc
			got := formatFaults(Decode([]byte(c.in), &d))

			g, w := strings.Split(got, "\n"), strings.Split(c.want, "\n")
			same := slices.EqualFunc(g, w, func(g, w string) bool {
				if p, any := strings.CutSuffix(w, "Time.UnmarshalJSON: *"); any {
					return strings.HasPrefix(g, p)
				}
				return g == w
			})

			if !same {
				t.Errorf("got\n%s\nwant\n%s", got, c.want)
			}
		})
	}
}

func TestDecodeValues(t *testing.T) {
	var d doc
	if fs := Decode([]byte(`{"metadata":{"name":"n","namespace":"ns","uid":"u","labels":{"a":"b"},"deletionTimestamp":"2026-01-02T03:04:05Z"},
		"spec":{"ports":[{"port":80,"targetPort":"web"},{"port":81,"targetPort":8081}]}}`), &d); fs != nil {
		t.Fatal(formatFaults(fs))
	}

	m := d.Metadata
	if m.Name != "n" || m.Namespace != "ns" || m.UID != "u" || m.Labels["a"] != "b" ||
		m.DeletionTimestamp.Year() != 2026 {
		t.Errorf("metadata: %+v", m)
	}

	p := d.Spec.Ports
	if *p[0].Target != (IntOrString{Name: "web"}) || *p[1].Target != (IntOrString{Int: 8081, IsInt: true}) ||
		p[1].Port != 81 {
		t.Errorf("ports: %+v", p)
	}

	for i, want := range []string{`"web"`, `8081`} {
		if got, err := json.Marshal(p[i].Target); err != nil || string(got) != want {
			t.Errorf("target %d written as %s, %v", i, got, err)
		}
	}
}

func TestKind(t *testing.T) {
	for in, want := range map[string]string{
		`{"kind":"Pod","apiVersion":"v1","x":[1,2]}`: "v1 Pod ",
		`{}`:                             "  ",
		`{"kind":1,"apiVersion":["v1"]}`: "  apiVersion: is a list, must be a string\nkind: is the number 1, must be a string",
		`[`:                              "  must be a JSON object",
		`{"kind"`:                        "  not JSON: unexpected end of JSON input (at byte 7)",
	} {
		k, fs := Kind([]byte(in))
		if got := k.APIVersion + " " + k.Kind + " " + formatFaults(fs); got != want {
			t.Errorf("Kind(%s) = %q, want %q", in, got, want)
		}
	}

	for _, c := range []struct {
		t    TypeMeta
		want string
	}{
		{TypeMeta{"v1", "Pod"}, ""}, {TypeMeta{}, ""},
		{TypeMeta{"v2", "Pod"}, `apiVersion: is "v2", must be "v1"`},
		{TypeMeta{"", "Node"}, "apiVersion: is \"\", must be \"v1\"\nkind: is \"Node\", must be \"Pod\""},
	} {
		if got := formatFaults(c.t.Check("v1", "Pod")); got != c.want {
			t.Errorf("%+v: got %q, want %q", c.t, got, c.want)
		}
	}
}

func TestObjects(t *testing.T) {
	for _, c := range []struct{ name, in, want string }{
		{"one", `{"apiVersion":"v1","kind":"Pod"}`, "v1 Pod @"},
		{
			"kubectl",
			`{"apiVersion":"v1","kind":"List","metadata":{"resourceVersion":"","selfLink":""},"items":[{"apiVersion":"v1","kind":"Pod"},{"apiVersion":"apps/v1","kind":"Y"}]}`,
			"v1 Pod @items[0], apps/v1 Y @items[1]",
		},
		{
			"typed",
			`{"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSliceList","metadata":{"resourceVersion":"7"},"items":[{"metadata":{"name":"a"}}]}`,
			"discovery.k8s.io/v1 EndpointSlice @items[0]",
		},
		{"nested", `{"apiVersion":"v1","kind":"List","items":[{"apiVersion":"v1","kind":"PodList","items":[{}]}]}`, "v1 Pod @items[0].items[0]"},
		{"empty", `{"apiVersion":"v1","kind":"List","items":[]}`, ""},
		{"misspelt", `{"apiVersion":"v1","kind":"List","item":[]}`, "! item: unknown field, perhaps items"},
		{
			"bad list",
			`{"apiVersion":"v1","kind":"List","metadata":{"selfLink":""},"extra":1,"items":[{"apiVersion":"v1","kind":"Pod"},{"kind":4}]}`,
			"v1 Pod @items[0]! extra: unknown field\nitems[1].kind: is the number 4, must be a string",
		},
		{"bad item", `{"apiVersion":"v1","kind":"List","items":[3,{"kind":4}]}`, "! items[0]: must be a JSON object\nitems[1].kind: is the number 4, must be a string"},
	} {
		t.Run(c.name, func(t *testing.T) {
			objs, fs := Objects([]byte(c.in))
			var s []string
			for _, o := range objs {
				s = append(s, fmt.Sprintf("%s %s @%s", o.APIVersion, o.Kind, o.Path))
			}

			got := strings.Join(s, ", ")
			if fs != nil {
				got += "! " + formatFaults(fs)
			}
			if got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
		})
	}
}

// No input causes a panic, and field errors are reported exactly when the decoder rejects the input.
func FuzzDecode(f *testing.F) {
	for _, s := range []string{
		`{"metadata":{"name":"a","labels":{"a":"b"}},"spec":{"ports":[{"port":80,"targetPort":"x"}]}}`,
		`{"spec":{"ports":[{"port":"80"},null,{"Port":1}],"on":1,"weight":300}}`, `{"a":1,"a":1}`, `null`, `[]`,
		`{"spec":null}`,
		`{"spec":{"ratio":1e999}}`, `{"status":{"a":1,"a":2}}`, `{"metadata":{"creationTimestamp":5}}`,
		"{\"kind\":\"\xff\"}",
	} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		var d doc
		faults := Decode(data, &d)
		for _, fault := range faults {
			if fault.Reason == "" {
				t.Errorf("%q: a fault without a reason: %+v", data, fault)
			}
		}

		if faults == nil && !json.Valid(data) {
			t.Errorf("%q is not JSON", data)
		}

		_, _ = Objects(data)
	})
}
