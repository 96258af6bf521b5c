package watch

import (
	"slices"
	"testing"
)

func TestNotifier(t *testing.T) {
	var got []int
	began, release := make(chan struct{}), make(chan struct{})
	a := NewNotifier(func(i int) {
		if i == 0 {
			close(began)
			<-release
		}
		got = append(got, i)
	}, 3)

	a.Send(0)
	<-began
	for i := range 10 { // must not block
		a.Send(i + 1)
	}

	close(release)
	a.Close()
	a.Send(11)
	if want := []int{0, 8, 9, 10}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}

	nobody := NewNotifier[int](nil, 1)
	nobody.Send(1)
	nobody.Close()
}
