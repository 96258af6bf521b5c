// Package exposition writes metrics with fixed names in Prometheus' text format. It writes straight into one buffer,
// since a node with many pods has tens of thousands of samples.
package exposition

import (
	"strconv"
	"strings"
)

// ContentType is the media type of a [Text].
const ContentType = "text/plain; version=0.0.4; charset=utf-8"

// Kind is the type of a metric.
type Kind string

// The kinds of metrics.
const (
	Counter   Kind = "counter"
	Gauge     Kind = "gauge"
	Histogram Kind = "histogram"
)

// Labels are formatted labels, without braces.
type Labels string

var escaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// NewLabels formats names, each followed by its value. A value may be any text.
func NewLabels(pairs ...string) Labels {
	var text strings.Builder
	for i := 0; i+1 < len(pairs); i += 2 {
		if i > 0 {
			text.WriteByte(',')
		}
		text.WriteString(pairs[i])
		text.WriteString(`="`)
		text.WriteString(escaper.Replace(strings.ToValidUTF8(pairs[i+1], "\uFFFD")))
		text.WriteByte('"')
	}

	return Labels(text.String())
}

// With returns the labels followed by further ones, as for [NewLabels].
func (l Labels) With(pairs ...string) Labels {
	if l == "" {
		return NewLabels(pairs...)
	}
	return l + "," + NewLabels(pairs...)
}

// Text is the answer to one scrape. The zero value is empty.
type Text struct {
	Bytes []byte
	// Millis is the time of the samples that follow, in milliseconds since 1970. With 0 they have none.
	Millis int64

	name, help string
	kind       Kind
	hasHeader  bool
}

// Begin starts a metric, whose samples follow. A metric without samples leaves no trace. help is one line.
func (t *Text) Begin(name string, kind Kind, help string) {
	t.name, t.kind, t.help, t.hasHeader = name, kind, help, false
}

// Declare is [Text.Begin] for a metric whose name, kind and help are written even if it has no samples.
func (t *Text) Declare(name string, kind Kind, help string) {
	t.Begin(name, kind, help)
	t.addHeader()
}

func (t *Text) addHeader() {
	t.hasHeader = true
	t.Bytes = append(t.Bytes, "# HELP "+t.name+" "+t.help+"\n# TYPE "+t.name+" "+string(t.kind)+"\n"...)
}

// Add writes a sample of the present metric.
func (t *Text) Add(labels Labels, value float64) { t.addSample("", labels, value) }

// Single writes a metric that has one sample.
func (t *Text) Single(name string, kind Kind, help string, labels Labels, value float64) {
	t.Begin(name, kind, help)
	t.Add(labels, value)
}

// AddHistogram writes the samples of one series of the present metric. counts has, for each of the bounds, the
// observations above the previous bound and up to that one, and at its end those above all bounds.
func (t *Text) AddHistogram(labels Labels, bounds []float64, counts []uint64, sum float64) {
	total := uint64(0)
	for i, count := range counts {
		bound := "+Inf"
		if i < len(bounds) {
			bound = strconv.FormatFloat(bounds[i], 'g', -1, 64)
		}

		total += count
		t.addSample("_bucket", labels.With("le", bound), float64(total))
	}

	t.addSample("_sum", labels, sum)
	t.addSample("_count", labels, float64(total))
}

func (t *Text) addSample(suffix string, labels Labels, value float64) {
	if !t.hasHeader {
		t.addHeader()
	}

	b := append(t.Bytes, t.name...)
	b = append(b, suffix...)
	if labels != "" {
		b = append(b, '{')
		b = append(b, labels...)
		b = append(b, '}')
	}

	b = append(b, ' ')
	if whole := int64(value); float64(whole) == value { // most are, and these are formatted several times as fast
		b = strconv.AppendInt(b, whole, 10)
	} else {
		b = strconv.AppendFloat(b, value, 'f', -1, 64)
	}

	if t.Millis != 0 {
		b = append(b, ' ')
		b = strconv.AppendInt(b, t.Millis, 10)
	}

	t.Bytes = append(b, '\n')
}
