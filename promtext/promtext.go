// Package promtext writes the Stats of any part in Prometheus' text format, for a program that serves its metrics
// without linking Prometheus' client. Names, types and tags are those of package prom; a test in prom/integration
// compares the two.
package promtext

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/clusterparts/clusterparts/internal/exposition"
)

// ContentType is the media type of what [Encode] returns.
const ContentType = "text/plain; version=0.0.4; charset=utf-8"

// Encode returns a metric for each field of stats, which is a struct or a pointer to a struct. For any other value,
// Encode returns nil. Each name begins with prefix, which must be valid as a metric's name, and "_". A field that leads
// back to its own struct's type is left out.
func Encode(prefix string, stats any) []byte {
	v := reflect.Indirect(reflect.ValueOf(stats))
	if v.Kind() != reflect.Struct {
		return nil
	}

	e := metricsEncoder{prefix: prefix, families: map[string]*metricFamily{}}
	e.addFields(v.Type(), v, metricField{})
	info := metricSample{labels: e.infoLabels, value: 1}
	e.addSample("info", exposition.Gauge, "What "+prefix+" says of itself.", info)

	var out exposition.Text
	for _, name := range slices.Sorted(maps.Keys(e.families)) {
		f := e.families[name]
		slices.SortFunc(f.samples, func(a, b metricSample) int { return cmp.Compare(a.labels, b.labels) })

		out.Begin(name, f.kind, f.help)
		for _, s := range f.samples {
			if h := s.histogram; h != nil {
				out.AddHistogram(s.labels, h.bounds, h.counts, h.sum)
			} else {
				out.Add(s.labels, s.value)
			}
		}
	}

	return out.Bytes
}

type metricsEncoder struct {
	prefix     string
	families   map[string]*metricFamily
	infoLabels exposition.Labels
	enclosing  []reflect.Type // the structs that are being walked
}

type metricFamily struct {
	kind    exposition.Kind
	help    string
	samples []metricSample
}

type metricSample struct {
	labels    exposition.Labels
	value     float64
	histogram *histogram // in place of value
}

// metricField says where a value stands.
type metricField struct {
	name   string            // of the metric, without the prefix and the unit
	goName string            // of the field
	tag    []string          // its options
	labels exposition.Labels // from the maps that it is in
}

// addFields also walks a struct that is nil, as an invalid v: its strings are labels all the same.
func (e *metricsEncoder) addFields(t reflect.Type, v reflect.Value, outer metricField) {
	if slices.Contains(e.enclosing, t) {
		return
	}

	e.enclosing = append(e.enclosing, t)
	defer func() { e.enclosing = e.enclosing[:len(e.enclosing)-1] }()

	for f := range t.Fields() {
		field := metricField{
			name:   outer.name,
			goName: f.Name,
			tag:    strings.Split(f.Tag.Get("prom"), ","),
			labels: outer.labels,
		}
		if !f.IsExported() || slices.Contains(field.tag, "-") || slices.Contains(outer.tag, "omit="+f.Name) {
			continue
		}

		if !f.Anonymous {
			field.name = strings.TrimPrefix(outer.name+"_"+toSnakeCase(f.Name), "_")
		}

		var value reflect.Value
		if v.IsValid() {
			value = v.FieldByIndex(f.Index)
		}

		e.addValue(f.Type, value, field)
	}
}

func (e *metricsEncoder) addValue(t reflect.Type, v reflect.Value, f metricField) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
		if v.IsValid() {
			v = v.Elem()
		}
	}

	zero := reflect.Zero(t)
	isEnum := (zero.CanInt() || zero.CanUint()) && t.Implements(reflect.TypeFor[fmt.Stringer]()) &&
		t != reflect.TypeFor[time.Duration]()
	switch {
	case t.Kind() == reflect.String || isEnum:
		if f.labels == "" {
			e.infoLabels = e.infoLabels.With(f.name, formatLabelValue(v))
		}
	case t.Kind() == reflect.Struct && t != reflect.TypeFor[time.Time]():
		e.addFields(t, v, f)
		e.addHistogram(v, f)
	case !v.IsValid():
	case t.Kind() == reflect.Map:
		label, outer := "key", f.labels
		for _, option := range f.tag {
			if name, ok := strings.CutPrefix(option, "label="); ok {
				label = name
			}
		}

		for key, element := range v.Seq2() {
			f.labels = outer.With(label, formatLabelValue(key))
			e.addValue(t.Elem(), element, f)
		}
	default:
		e.addNumber(v, f)
	}
}

// positionSuffixes end the names of unsigned fields that are no counters.
var positionSuffixes = []string{"Revision", "Version", "Term", "Index", "Oldest", "First", "Last", "Applied", "Commit"}

func (e *metricsEncoder) addNumber(v reflect.Value, f metricField) {
	number, isCounter := 0.0, false
	switch moment, isTime := v.Interface().(time.Time); {
	case isTime:
		f.name += "_timestamp_seconds"
		if !moment.IsZero() {
			number = float64(moment.Unix()) + float64(moment.Nanosecond())/1e9 // UnixNano ends in 2262
		}
	case v.Type() == reflect.TypeFor[time.Duration]():
		f.name, number = f.name+"_seconds", time.Duration(v.Int()).Seconds()
	case v.CanUint():
		number = float64(v.Uint())
		isCounter = !slices.ContainsFunc(positionSuffixes, func(s string) bool {
			return strings.HasSuffix(f.goName, s)
		})
	case v.CanInt():
		number = float64(v.Int())
	case v.CanFloat():
		number = v.Float()
	case v.Kind() != reflect.Bool:
		return
	case v.Bool():
		number = 1
	}

	kind := exposition.Gauge
	if (isCounter || slices.Contains(f.tag, "counter")) && !slices.Contains(f.tag, "gauge") {
		f.name, kind = f.name+"_total", exposition.Counter
	}

	help := "Field " + f.goName + " of the Stats of " + e.prefix + "."
	e.addSample(f.name, kind, help, metricSample{labels: f.labels, value: number})
}

func (e *metricsEncoder) addSample(name string, kind exposition.Kind, help string, sample metricSample) {
	name = e.prefix + "_" + name
	if e.families[name] == nil {
		e.families[name] = &metricFamily{kind: kind, help: help}
	}

	family := e.families[name]
	family.samples = append(family.samples, sample)
}

func formatLabelValue(v reflect.Value) string {
	if !v.IsValid() {
		return ""
	}
	return fmt.Sprint(v.Interface())
}

// toSnakeCase turns TCPConns into tcp_conns.
func toSnakeCase(name string) string {
	var out strings.Builder
	letters := []rune(name)
	for i, c := range letters {
		if i > 0 && unicode.IsUpper(c) && letters[i-1] != '_' &&
			(!unicode.IsUpper(letters[i-1]) || i+1 < len(letters) && unicode.IsLower(letters[i+1])) {
			out.WriteByte('_')
		}
		out.WriteRune(unicode.ToLower(c))
	}

	return out.String()
}
