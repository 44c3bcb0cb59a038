;; Checks with Elle that the messages and linearizable reads of a run are strictly serializable.
;;
;; Reads the lines of `jepsen export HISTORY --format append`, from a file or from the standard input. Exit code 0 valid,
;; 1 violated, 2 unknown, 3 if the checker failed.

(require '[clojure.edn :as edn]
         '[clojure.java.io :as io]
         '[clojure.pprint :refer [pprint]]
         '[elle.list-append :as list-append]
         '[jepsen.history :as history])

(defn operations [path]
  (with-open [lines (io/reader (or path System/in))]
    (history/history (mapv edn/read-string (line-seq lines)))))

(defn shown
  "An anomaly's first cases: there can be thousands."
  [cases]
  (if (sequential? cases) (take 3 cases) cases))

(defn check-history [path]
  (let [ops     (operations path)
        verdict (list-append/check {:consistency-models [:strict-serializable]} ops)
        valid   (:valid? verdict)]
    (println (count ops) "lines:" (case valid true "valid", false "violated", "unknown"))
    (doseq [[anomaly cases] (:anomalies verdict)]
      (println anomaly)
      (pprint (shown cases)))
    (case valid true 0, false 1, 2)))

(let [code (try (check-history (first *command-line-args*))
                (catch Throwable error
                  (println (str error))
                  3))]
  (shutdown-agents)
  (System/exit code))
