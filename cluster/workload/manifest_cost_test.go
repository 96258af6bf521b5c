package workload

import (
	"bytes"
	"encoding/json"
	"os"
	"testing"
)

// readChartPod returns a pod with the weight of a chart's, as the API server gives it to the reader.
func readChartPod(t testing.TB) []byte {
	data, err := os.ReadFile("testdata/chart_pod.json")
	if err != nil {
		t.Fatal(err)
	}

	var compact bytes.Buffer
	if err := json.Compact(&compact, data); err != nil {
		t.Fatal(err)
	}

	return compact.Bytes()
}

func BenchmarkReadPod(b *testing.B) {
	data := readChartPod(b)
	for name, rt := range map[string]Runtime{"containers": {Containers: true}, "unknown runner": {}} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, _, err := rt.ReadPod(data); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
