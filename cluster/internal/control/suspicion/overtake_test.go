package suspicion

import (
	"slices"
	"testing"
)

func TestReportThatArrivesAfterItsSuccessorIsDropped(t *testing.T) {
	s := NewServer(ServerConfig{})

	s.reportUnlessOvertaken("n1", 3, []string{"new"}, 0)
	s.reportUnlessOvertaken("n1", 2, []string{"old"}, 0)
	s.reportUnlessOvertaken("n2", 1, []string{"other"}, 0) // only its own sender's reports supersede it

	if got, want := s.listSuspects(), []string{"new", "other"}; !slices.Equal(got, want) {
		t.Errorf("the suspects are %q, want %q", got, want)
	}
}
