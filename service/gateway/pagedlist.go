package gateway

// pagedList is a list that only grows. The runtime clears a new array without polling the network, about a megabyte in
// a millisecond, so one array for all routes would hold requests up. The zero value is empty.
type pagedList[T any] struct {
	pages  [][]T
	length int
}

const pageLength = 1024

// at returns a pointer that is valid until the next appendItem.
func (l *pagedList[T]) at(i int) *T { return &l.pages[uint(i)/pageLength][uint(i)%pageLength] }

func (l *pagedList[T]) appendItem(item T) *T {
	if l.length%pageLength == 0 {
		l.pages = append(l.pages, make([]T, 0, min(l.length, pageLength))) // the first page grows as needed
	}
	last := &l.pages[len(l.pages)-1]
	*last = append(*last, item)
	l.length++
	return l.at(l.length - 1)
}
