;; Checks with Jepsen's kafka checker that every device gets all acknowledged messages in one order.
;;
;; Reads the lines of `jepsen export HISTORY --format kafka`, from a file or from the standard input. Exit code 0 valid,
;; 1 violated, 2 unknown, 3 if the checker failed.

(require '[clojure.edn :as edn]
         '[clojure.java.io :as io]
         '[clojure.pprint :refer [pprint]]
         '[jepsen.history :as history]
         '[jepsen.tests.kafka :as kafka])

(defn operations [path]
  (with-open [lines (io/reader (or path System/in))]
    (history/history (mapv edn/read-string (line-seq lines)))))

(defn shown
  "An error's first cases: there can be thousands."
  [cases]
  (if (sequential? cases) (take 3 cases) cases))

(defn check-history [path]
  (let [ops     (operations path)
        errors  (:errors (kafka/analysis ops))
        ;; Some anomalies are allowed by Kafka's transaction semantics.
        bad     (apply dissoc errors (kafka/allowed-error-types {}))
        verdict (cond (seq bad) "violated", (empty? ops) "unknown", :else "valid")]
    (println (count ops) "lines:" verdict)
    (doseq [[error cases] bad]
      (println error)
      (pprint (shown cases)))
    (case verdict "valid" 0, "violated" 1, 2)))

(let [code (try (check-history (first *command-line-args*))
                (catch Throwable error
                  (println (str error))
                  3))]
  (shutdown-agents)
  (System/exit code))
