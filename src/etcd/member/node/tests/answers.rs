//! When the clients of one batch are answered.

use std::sync::mpsc::channel;

use futures_util::FutureExt as _;

use super::*;

#[tokio::test]
async fn the_first_of_many_writers_is_answered_while_the_last_is_applied() {
    let cluster = Cluster::start(1, 10_000);
    let node = cluster.node(0);
    write(node, "first", "v").await;
    // Whoever applies the key "wait" tells its name, and waits.
    let ((tell, told), (go, gate)) = (channel(), channel());
    let gate = Mutex::new(gate);
    node.set_event_sink(Box::new(move |_, events: Arc<Vec<Event>>| {
        if events[0].kv.as_ref().is_some_and(|entry| entry.key == "wait") {
            let _ = tell.send(std::thread::current().name().unwrap().to_owned());
            let _ = gate.lock().unwrap().recv();
        }
    }));
    let propose = |key| {
        let mut answer = Box::pin(node.propose(put(key, "v")));
        let _ = answer.as_mut().now_or_never();
        answer
    };
    // What is proposed while the raft thread waits is one batch.
    let deadline = Instant::now() + PATIENCE;
    let mut stopper = propose("wait");
    while told.recv_timeout(PATIENCE).unwrap() != "etcd-raft" {
        assert!(Instant::now() < deadline, "the raft thread applies nothing");
        go.send(()).unwrap();
        stopper.await.unwrap();
        stopper = propose("wait");
    }
    let mut answers: Vec<_> = ["key"; 63].into_iter().chain(["wait"]).map(propose).collect();
    go.send(()).unwrap();
    told.recv_timeout(PATIENCE).unwrap();
    let is_answered: Vec<_> =
        answers.iter_mut().map(|answer| matches!(answer.now_or_never(), Some(Ok(Reply::Put(_))))).collect();
    assert_eq!(is_answered, [[true; 48].as_slice(), &[false; 16]].concat());
    go.send(()).unwrap();
    for answer in answers.split_off(48) {
        answer.await.unwrap();
    }
}
