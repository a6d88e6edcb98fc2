// Command bench is the benchmark's client in Go, for Quorate and its peers. ../run.py starts the clusters and
// this program, and ../runner/client.py describes what they exchange.
//
// The table of commands below leads to all other files. What a command opens stays open until the input ends.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

// figures is the reply to a command.
type figures map[string]any

// program holds the cluster's addresses, and what earlier commands have opened.
type program struct {
	system    string
	endpoints []string

	store      store
	deploy     *deploy
	fleet      *fleet
	holders    []holder
	users      []*user
	registrars []registrar
	// registered counts the instances of the registrars.
	registered int
}

var commands = map[string]func(*program, context.Context, arguments) (figures, error){
	// Reads and writes, in repeat.go.
	"populate": (*program).populate,
	"value":    (*program).resizeValue,
	"repeat":   (*program).repeat,
	"pace":     (*program).pace,

	// Services and blocking queries through Consul's API, in consul_store.go.
	"instances": (*program).registerInstances,
	"watchers":  (*program).startBlockingQueries,

	// A deploy of one service with many subscribers, in deploy.go.
	"deploy":  (*program).prepareDeploy,
	"replace": (*program).replaceInstances,

	// Many registrations, in fleet.go.
	"fleet":         (*program).startFleet,
	"fleet-deploy":  (*program).deployFleet,
	"note-sessions": (*program).noteSessions,
	"outlast":       (*program).outlastSessions,
	"count-kept":    (*program).countKept,

	// Many sessions during a fault, in holders.go.
	"holders":       (*program).startHolders,
	"await-holders": (*program).awaitHolders,
	"count-holders": (*program).countHolders,

	// Each kind of request, in age.go, aged.go and soak.go.
	"age":           (*program).age,
	"user":          (*program).addUser,
	"crowd":         (*program).addCrowd,
	"requests":      (*program).listRequests,
	"request":       (*program).repeatRequest,
	"registrars":    (*program).openRegistrars,
	"registrations": (*program).repeatRegistration,
	"pass":          (*program).sendPass,
	"back-up":       (*program).backUp,
	"leak":          (*program).leak,

	// An operator's calls, in admin.go.
	"status":       (*program).status,
	"move-leader":  (*program).moveLeader,
	"add-observer": (*program).addObserver,
	"await-write":  (*program).awaitWrite,
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: bench SYSTEM ENDPOINTS")
	}
	p := &program{system: os.Args[1], endpoints: strings.Split(os.Args[2], ",")}
	output := json.NewEncoder(os.Stdout)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		name, rest, _ := strings.Cut(input.Text(), " ")
		command, ok := commands[name]
		if !ok {
			log.Fatalf("unknown command %q", name)
		}
		reply, err := command(p, context.Background(), strings.Fields(rest))
		if err != nil {
			log.Fatalf("%s: %v", name, err)
		}
		if reply == nil {
			reply = figures{}
		}
		if err := output.Encode(reply); err != nil {
			log.Fatal(err)
		}
	}
}

// arguments are the words after a command's name.
type arguments []string

func (a arguments) number(index int) int {
	number, err := strconv.Atoi(a[index])
	if err != nil {
		log.Fatal(err)
	}
	return number
}

func (a arguments) milliseconds(index int) time.Duration {
	return time.Duration(a.number(index)) * time.Millisecond
}
