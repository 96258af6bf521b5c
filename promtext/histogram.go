package promtext

import (
	"reflect"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/exposition"
)

// addHistogram adds a sample if v is a histogram.
func (e *metricsEncoder) addHistogram(v reflect.Value, f metricField) {
	if !v.IsValid() || !isHistogram(v.Type()) {
		return
	}

	if h, ok := readHistogram(v); ok {
		name, help := strings.TrimPrefix(f.name+"_seconds", "_"), "Field "+f.goName+" of the Stats of "+e.prefix+"."
		e.addSample(name, exposition.Histogram, help, metricSample{labels: f.labels, histogram: &h})
	}
}

// isHistogram reports whether a struct has the fields of a histogram of durations.
func isHistogram(t reflect.Type) bool {
	isListOf := func(f reflect.StructField, element reflect.Type) bool {
		return (f.Type.Kind() == reflect.Slice || f.Type.Kind() == reflect.Array) && f.Type.Elem() == element
	}
	if t.NumField() != 3 {
		return false
	}

	bounds, counts, sum := t.Field(0), t.Field(1), t.Field(2)
	return bounds.Name == "Bounds" && isListOf(bounds, reflect.TypeFor[time.Duration]()) &&
		counts.Name == "Counts" && isListOf(counts, reflect.TypeFor[uint64]()) &&
		sum.Name == "Sum" && sum.Type == reflect.TypeFor[time.Duration]()
}

// histogram is in seconds. counts has one more element than bounds, and is not cumulative.
type histogram struct {
	bounds []float64
	counts []uint64
	sum    float64
}

// readHistogram returns false for a value without valid buckets, such as the zero value.
func readHistogram(v reflect.Value) (h histogram, ok bool) {
	for i, bound := range v.Field(0).Seq2() {
		seconds := time.Duration(bound.Int()).Seconds()
		if i.Int() > 0 && seconds <= h.bounds[len(h.bounds)-1] {
			return histogram{}, false
		}
		h.bounds = append(h.bounds, seconds)
	}

	for _, count := range v.Field(1).Seq2() {
		h.counts = append(h.counts, count.Uint())
	}

	h.sum = time.Duration(v.Field(2).Int()).Seconds()
	return h, len(h.counts) == len(h.bounds)+1
}
