package orchestrator

import (
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
)

func TestStatusPassesOnTheNodesError(t *testing.T) {
	answer := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Trailer", errorTrailer)
		w.WriteHeader(http.StatusOK)
		w.Header().Set(errorTrailer, "its own words")
	}

	n, s := new(Node), callInDirectory(t, map[string]string{failureFile: ""}).settings
	if err := n.listenAndServe("unix", s.path(controlSocket), http.HandlerFunc(answer)); err != nil {
		t.Fatal(err)
	}

	var said strings.Builder
	line := []string{"status", "-check", "-config", os.DevNull, "-dir", s.Dir}
	Run(t.Context(), Options{}, line, nil, io.Discard, &said)
	expectWords(t, said.String(), "its own words")

	if err := n.closeParts(); err != nil {
		t.Error(err)
	}
}
