package main

import (
	"encoding/json"
	"fmt"
	"io"
	"sync"
	"time"
)

// report prints the progress of the steps, as text or as JSON lines.
type report struct {
	out   io.Writer
	json  bool
	began time.Time

	mu   sync.Mutex
	step string
	from time.Time
}

// line is what -json prints: one of these a line.
type line struct {
	AtMS   float64 `json:"at_ms"`             // since the start
	Step   string  `json:"step"`              // the step's name, as -break takes it
	Text   string  `json:"text,omitempty"`    // what was seen
	TookMS float64 `json:"took_ms,omitempty"` // how long the step took, on its last line
	OK     *bool   `json:"ok,omitempty"`      // whether it held, on its last line
	Error  string  `json:"error,omitempty"`
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// beginStep starts a step.
func (r *report) beginStep(step, title string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.step, r.from = step, time.Now()
	if !r.json {
		fmt.Fprintf(r.out, "\n%s\n", title)
	}
}

// printf prints an observation of the current step.
func (r *report) printf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	text, at := fmt.Sprintf(format, args...), time.Since(r.began)
	if r.json {
		r.write(line{AtMS: ms(at), Step: r.step, Text: text})
		return
	}
	fmt.Fprintf(r.out, "  %6.0f ms  %s\n", ms(at), text)
}

// endStep closes the step that began last.
func (r *report) endStep(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	took := time.Since(r.from)
	if r.json {
		ok, text := err == nil, ""
		if err != nil {
			text = err.Error()
		}
		r.write(line{AtMS: ms(time.Since(r.began)), Step: r.step, TookMS: ms(took), OK: &ok, Error: text})
		return
	}

	if err != nil {
		fmt.Fprintf(r.out, "  FAILED after %.0f ms: %v\n", ms(took), err)
	}
}

func (r *report) write(l line) {
	text, err := json.Marshal(l)
	if err != nil {
		text = []byte(`{"error":"` + err.Error() + `"}`)
	}
	fmt.Fprintf(r.out, "%s\n", text)
}
