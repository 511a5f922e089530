package main

import (
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"log"
	"os"
	"sync"

	"anabranch.example/anabranch"
)

// settings is the program's argument. The own region comes first.
type settings struct {
	Regions []struct {
		Name string
		API  int
	}
	CA, User, Password, Model string
	Groups                    []string
}

type request struct {
	Do     string `json:"do"`
	ID     string `json:"id"`
	Amount int    `json:"amount"`
	From   int    `json:"from"`
	To     int    `json:"to"`
}

type answer struct {
	ID      string `json:"id"`
	Outcome string `json:"outcome"`
	Region  string `json:"region"`
}

// must ends the program after an error that the manual does not name.
func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// serve answers the requests of the standard input, each in a goroutine.
func serve(handle func(request) answer) {
	var answering sync.Mutex
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var next request
		err := input.Decode(&next)
		if err == io.EOF {
			return
		}
		must(err)
		go func() {
			result := handle(next)
			answering.Lock()
			defer answering.Unlock()
			must(output.Encode(result))
		}()
	}
}

// readModel has a row for each order, and the cursor.
type readModel struct {
	Rows   []row  `json:"rows"`
	Cursor []byte `json:"cursor"`
}

type row struct {
	sale
	Dot anabranch.Dot `json:"dot"`
}

func loadModel(file string) *readModel {
	model := &readModel{Rows: []row{}}
	text, err := os.ReadFile(file)
	if !errors.Is(err, fs.ErrNotExist) {
		must(err)
		must(json.Unmarshal(text, model))
	}
	return model
}

// save stores the rows and the cursor in one step.
func (m *readModel) save(file string, cursor []byte) {
	m.Cursor = cursor
	text, err := json.Marshal(m)
	must(err)
	must(os.WriteFile(file+".new", text, 0o644))
	must(os.Rename(file+".new", file))
}
