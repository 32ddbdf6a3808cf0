//! A standalone broker restores a lost `store.json` or tree from its other files.

use super::*;

const TREE: [&str; 2] = ["data/standalone/tree-0", "data/standalone/tree-1"];
const COPY: [&str; 2] = ["data/metadata-0", "data/metadata-1"];
const IDENTITY: &str = "data/store.json";
const ADD_LEAVER: &str = "user add leaver --tag administrator --new-password-file password";

#[derive(Clone, Copy, Debug)]
enum Loss {
    Missing,
    Truncated,
    Overwritten,
}

impl Machine {
    fn lose(&self, names: &[&str], loss: Loss) -> Result<()> {
        for path in names.iter().map(|name| self.path(name)) {
            let file = fs::File::options().write(true).open(&path)?;
            match loss {
                Loss::Missing => fs::remove_file(path)?,
                Loss::Truncated => file.set_len(20)?,
                Loss::Overwritten => file.write_all_at(&[0xa5; 64], 0)?,
            }
        }
        Ok(())
    }

    /// Returns a function that puts the files' present contents back.
    fn snapshot(&self, names: [&str; 2]) -> Result<impl Fn() -> Result<()> + use<>> {
        let paths = names.map(|name| self.path(name));
        let contents = [fs::read(&paths[0])?, fs::read(&paths[1])?];
        Ok(move || Ok(paths.iter().zip(&contents).try_for_each(|(to, it)| fs::write(to, it))?))
    }

    /// Kills the broker right after it has deleted a queue and a user.
    async fn withdraw_and_crash(&self, mut broker: Process) -> Result<()> {
        self.connect("admin", "secret").await?.delete_queue("deleted").await?;
        self.admin("user delete leaver").await?;
        broker.kill()
    }

    async fn add_what_is_withdrawn(&self) -> Result<()> {
        self.fill("deleted").await?;
        self.admin(ADD_LEAVER).await.map(drop)
    }

    async fn assert_withdrawn(&self) -> Result<()> {
        ensure!(!self.admin("queue list").await?.contains("deleted"));
        ensure!(!self.admin("user list").await?.contains("leaver"));
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_files_are_restored_with_users_and_messages_and_undo_no_deletion() -> Result<()> {
    let machine = Machine::new()?;
    let mut broker = machine.serve(FIRST_START, vec![]).await?;
    machine.fill("orders").await?;
    let mut messages = 1;
    let both = [IDENTITY, TREE[0], TREE[1]];
    for loss in [Loss::Missing, Loss::Truncated, Loss::Overwritten] {
        for names in [&both[..1], &both[1..], &both] {
            machine.add_what_is_withdrawn().await?;
            machine.withdraw_and_crash(broker).await?;
            machine.lose(names, loss)?;
            broker = machine.serve("", vec![]).await?;
            machine.logged("restored from the metadata").await?;
            machine.assert_withdrawn().await?;
            machine.admin("publish --exchange amq.direct --key orders again").await?;
            messages += 1;
            assert_eq!(machine.messages("orders").await?, messages, "{names:?} {loss:?}");
        }
    }
    let status = machine.admin("cluster status").await?;
    assert!(status.contains("corrupt") && !status.contains("tainted"), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_subdirectory_and_reverted_tree_are_restored() -> Result<()> {
    let machine = Machine::new()?;
    let mut broker = machine.serve(FIRST_START, vec![]).await?;
    machine.fill("orders").await?;
    machine.add_what_is_withdrawn().await?;
    broker.kill()?;
    let revert_tree = machine.snapshot(TREE)?;
    machine.withdraw_and_crash(machine.serve("", vec![]).await?).await?;
    let remove_tree = || Ok(fs::remove_dir_all(machine.path("data/standalone"))?);
    let faults: [&(dyn Fn() -> Result<()> + Sync); 2] = [&revert_tree, &remove_tree];
    for fault in faults {
        fault()?;
        let mut broker = machine.serve("", vec![]).await?;
        machine.assert_withdrawn().await?;
        assert_eq!(machine.messages("orders").await?, 1);
        broker.kill()?;
    }

    // Release 0.1.3 had no other record of the mode.
    remove_tree()?;
    fs::remove_file(machine.path("data/standalone-stamp"))?;
    machine.refuses("--standalone", 2, "create that subdirectory empty").await?;
    fs::create_dir(machine.path("data/standalone"))?;
    let _broker = machine.serve("", vec![]).await?;
    assert_eq!(machine.messages("orders").await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_is_lost_or_lacks_a_withdrawal_restores_nothing() -> Result<()> {
    let machine = Machine::new()?;
    let broker = machine.serve(FIRST_START, vec![]).await?;
    machine.add_what_is_withdrawn().await?;
    let revert_copy = machine.snapshot(COPY)?;
    machine.withdraw_and_crash(broker).await?;
    revert_copy()?;
    machine.lose(&TREE, Loss::Overwritten)?;
    machine.refuses(FIRST_START, 1, "would bring back a deleted queue or withdrawn").await?;
    machine.lose(&COPY, Loss::Missing)?;
    machine.refuses(FIRST_START, 1, "metadata-1 is lost too").await?;
    machine.lose(&[IDENTITY], Loss::Missing)?;
    machine.refuses(FIRST_START, 1, "can restore that file").await?;
    assert!(TREE.iter().all(|name| machine.path(name).exists()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_cluster_with_one_broker_restores_no_tree() -> Result<()> {
    let machine = Machine::new()?;
    let flags = format!("--id 1 --peer-listen 127.0.0.1:0 --zookeeper {}", machine.chroot().await?);
    let mut broker = machine.serve(&flags, vec![]).await?;
    machine.run("queue declare orders --replicas 1").await?;
    machine.run("publish --queue orders kept").await?;
    broker.terminate()?;
    broker.end(TIMEOUT).await?;
    machine.refuses("--standalone", 2, "belongs to a cluster").await?;
    fs::create_dir(machine.path("data/standalone"))?;
    machine.refuses("--standalone", 1, "that of a cluster's broker").await
}
