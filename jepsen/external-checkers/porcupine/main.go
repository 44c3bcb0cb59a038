// Command porcupine checks that each conversation of a run is a linearizable log.
//
// It reads the lines of `jepsen export HISTORY --format porcupine`, from a file or from the standard input. Exit code 0
// valid, 1 violated, 2 unknown, 3 when the lines cannot be read.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// record is one input line: the invocation or completion of an append or a read.
type record struct {
	ID      int
	Kind    string
	Key     string
	Op      string
	Message int
	Seq     int
	After   int
	Saw     []int
}

func main() {
	limit := flag.Duration("limit", time.Minute, "how long to search in one conversation")
	flag.Parse()
	code, err := run(flag.Arg(0), *limit)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(code)
}

func run(path string, limit time.Duration) (int, error) {
	from := io.Reader(os.Stdin)
	if path != "" {
		file, err := os.Open(path)
		if err != nil {
			return 3, err
		}
		defer file.Close()
		from = file
	}
	conversations, err := read(from)
	if err != nil {
		return 3, err
	}
	return check(conversations, limit), nil
}

// read groups the lines by conversation, keeping their order.
func read(from io.Reader) (map[string][]record, error) {
	conversations := map[string][]record{}
	lines := json.NewDecoder(from)
	for {
		var line record
		if err := lines.Decode(&line); err == io.EOF {
			return conversations, nil
		} else if err != nil {
			return nil, err
		}
		conversations[line.Key] = append(conversations[line.Key], line)
	}
}

func check(conversations map[string][]record, limit time.Duration) int {
	count := map[porcupine.CheckResult]int{}
	for name, records := range conversations {
		positions := positionsOf(records)
		result := porcupine.CheckEventsTimeout(model(positions), events(records, positions), limit)
		count[result]++
		if result != porcupine.Ok {
			fmt.Println(name, "is", result)
		}
	}
	ok, not, undecided := count[porcupine.Ok], count[porcupine.Illegal], count[porcupine.Unknown]
	fmt.Printf("%d conversations: %d linearizable, %d not, %d undecided\n", len(conversations), ok, not, undecided)
	switch {
	case not > 0:
		return 1
	case undecided > 0 || ok == 0:
		return 2
	}
	return 0
}

// events converts records to Porcupine events. A message with no known sequence number can always
// be ordered last, so it is omitted to keep the search small, unless the log has a sequence number
// whose message is unknown.
func events(records []record, positions positions) []porcupine.Event {
	var events []porcupine.Event
	for _, record := range records {
		if record.Op == "append" && positions.of[record.Message] == 0 && positions.dense() {
			continue
		}
		kind := porcupine.CallEvent
		if record.Kind == "return" {
			kind = porcupine.ReturnEvent
		}
		events = append(events, porcupine.Event{Kind: kind, Value: record, Id: record.ID})
	}
	return events
}
