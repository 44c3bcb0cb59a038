// The model: a log to which messages are appended and whose end is read.
package main

import "github.com/anishathalye/porcupine"

// positions holds the sequence numbers known from acknowledgements and reads. An order of operations
// that contradicts them need not be tried. The model detects reports that disagree with the first.
type positions struct {
	of        map[int]int // from a message to its position
	messageAt map[int]int // from a position to its message
	last      int
}

func positionsOf(records []record) positions {
	positions := positions{of: map[int]int{}, messageAt: map[int]int{}}
	for _, record := range records {
		if record.Seq != 0 {
			positions.learn(record.Seq, record.Message)
		}
		for at, message := range record.Saw {
			positions.learn(record.After+at+1, message)
		}
	}
	return positions
}

func (positions *positions) learn(position, message int) {
	if _, known := positions.messageAt[position]; !known {
		positions.messageAt[position] = message
	}
	if _, known := positions.of[message]; !known {
		positions.of[message] = position
	}
	if position > positions.last {
		positions.last = position
	}
}

// dense reports whether the message at every position is known.
func (positions *positions) dense() bool {
	return len(positions.messageAt) == positions.last
}

func (positions *positions) allow(message, position int) bool {
	if known := positions.of[message]; known != 0 {
		return known == position
	}
	_, taken := positions.messageAt[position]
	return !taken
}

// log is an immutable list: the last message and the log before it. Equal logs share a pointer.
type log struct {
	before  *log
	message int
	length  int
	longer  map[int]*log
}

func (l *log) with(message int) *log {
	if l.longer[message] == nil {
		if l.longer == nil {
			l.longer = map[int]*log{}
		}
		l.longer[message] = &log{before: l, message: message, length: l.length + 1}
	}
	return l.longer[message]
}

// ends reports whether saw is exactly the messages after a position.
func (l *log) ends(after int, saw []int) bool {
	if l.length != after+len(saw) {
		return false
	}
	for at := len(saw) - 1; at >= 0; at-- {
		if l.message != saw[at] {
			return false
		}
		l = l.before
	}
	return true
}

func model(positions positions) porcupine.Model {
	return porcupine.Model{
		Init: func() interface{} { return &log{} },
		Step: func(state, call, end interface{}) (bool, interface{}) {
			now, request, response := state.(*log), call.(record), end.(record)
			if request.Op == "read" {
				return now.ends(response.After, response.Saw), now
			}
			position := now.length + 1
			if response.Seq != 0 && response.Seq != position || !positions.allow(request.Message, position) {
				return false, now
			}
			return true, now.with(request.Message)
		},
	}
}
