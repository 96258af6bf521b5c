package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// screen coordinates standard error with a table that is redrawn in place. Messages go above the table, so that the
// next redraw does not erase them.
type screen struct {
	out, errs io.Writer

	mu    sync.Mutex // the proxy's log comes from other goroutines
	lines cli.Lines
}

func (s *screen) Write(text []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lines.Erase(s.out)
	return s.errs.Write(text)
}

func (s *screen) redrawTable(lines []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lines.Draw(s.out, lines)
}

// statusView shows what is served: as a table, redrawn in place on a terminal, or as JSON lines of changes.
type statusView struct {
	vips    *proxy.Proxy
	opt     options
	out     io.Writer
	live    bool                // refresh every second
	printed map[string]frontend // as last printed in JSON
	failed  bool                // an error has been reported already
}

func (v *statusView) showStatus(ctx context.Context, tracker *service.Tracker) error {
	counters, err := v.vips.Counters(ctx)
	if err != nil {
		return err
	}

	connections, owners := map[string]*uint64{}, map[string]string{}
	for _, c := range counters {
		at := fmt.Sprint(c.Addr, c.Protocol)
		connections[at], owners[at] = &c.Connections, c.Service
	}

	all, err := listFrontends(ctx, tracker, v.opt.proxy, owners)
	if err != nil {
		return err
	}

	missing := map[string]bool{}
	if v.opt.proxy.Mode == proxy.Userspace {
		drift, err := v.vips.Verify(ctx)
		if err != nil {
			return err
		}
		for _, d := range drift {
			missing[fmt.Sprint(d.Addr, d.Protocol)] = true
		}
	}

	for i := range all {
		switch f := &all[i]; {
		case f.Note != "":
		case missing[f.addrKey()]:
			*f = f.withNote("cannot be listened on")
		case connections[f.addrKey()] == nil:
			*f = f.withNote("not served: the service or this address is refused")
		case f.From != "outside":
			f.Connections = connections[f.addrKey()]
		}
	}

	if v.opt.json {
		return v.printChanges(all)
	}

	text, err := v.formatTable(all)
	if err != nil {
		return err
	}

	if v.live {
		v.opt.screen.redrawTable(strings.Split(strings.TrimSuffix(text, "\n"), "\n"))
		return nil
	}

	_, err = io.WriteString(v.out, text)
	return err
}

func (v *statusView) formatTable(all []frontend) (string, error) {
	var text bytes.Buffer
	st := v.vips.Stats()
	fmt.Fprintf(&text, "%d services, %d addresses with port, %d endpoints, in %v mode\n",
		st.Services, st.Fronts, st.Endpoints, st.Mode)
	if st.Missing > 0 {
		fmt.Fprintf(&text, "%d cannot be listened on: userspace mode needs local addresses and free ports\n",
			st.Missing)
	}

	w := tabwriter.NewWriter(&text, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "CONNECTIONS\tADDRESS\tPROTOCOL\tSERVICE\tPORT\tENDPOINTS")
	for _, f := range all {
		if !f.Address.IsValid() {
			continue
		}

		count, to := "", f.Note
		if f.Connections != nil {
			count = fmt.Sprint(*f.Connections)
		}
		if f.None != "" {
			to = f.None + ": " + f.Why
		}

		for _, e := range f.Endpoints {
			to += e.Address.String() + " "
		}

		fmt.Fprintf(w, "%s\t%v\t%s%s\t%s\t%s\t%s\n", count, f.Address, f.Protocol, f.describeSources(), f.Service,
			f.Port, strings.TrimSpace(to))
	}

	err := w.Flush()
	return text.String(), err
}

// printChanges prints the frontends that have changed, and those that were removed with the note "gone".
func (v *statusView) printChanges(all []frontend) error {
	now := map[string]frontend{}
	var news []frontend
	for _, f := range all {
		key := fmt.Sprint(f.Service, f.Port, f.Address, f.Protocol, f.From)
		if !f.Address.IsValid() {
			key += f.Note
		}
		now[key] = f
		if !reflect.DeepEqual(v.printed[key], f) {
			news = append(news, f)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(v.printed)) {
		f := v.printed[key]
		if _, still := now[key]; !still && (f.Note == "" || f.Address.IsValid()) {
			news = append(news, f.withNote("gone"))
		}
	}

	v.printed = now
	return printJSONLines(v.out, news)
}
