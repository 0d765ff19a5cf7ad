import java.io.File;
import java.util.List;
import java.util.Set;
import org.apache.activemq.broker.BrokerPlugin;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.broker.region.policy.PolicyEntry;
import org.apache.activemq.broker.region.policy.PolicyMap;
import org.apache.activemq.broker.region.policy.VMPendingQueueMessageStoragePolicy;
import org.apache.activemq.command.ActiveMQDestination;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.security.AuthorizationPlugin;
import org.apache.activemq.security.DefaultAuthorizationMap;
import org.apache.activemq.security.SimpleAuthenticationPlugin;
import org.apache.activemq.store.kahadb.KahaDBPersistenceAdapter;

/** Runs ActiveMQ Classic. Arguments: port, data folder, capacity of the "full." queues in messages. */
public class ClassicBroker {
    /** Allows everything except sending to "forbidden." queues and creating "missing." queues. */
    static class Permissions extends DefaultAuthorizationMap {
        private static Set<Object> denyPrefix(String prefix, ActiveMQDestination destination) {
            // Null means unrestricted.
            return destination.getPhysicalName().startsWith(prefix) ? Set.of() : null;
        }

        @Override
        public Set<Object> getAdminACLs(ActiveMQDestination destination) {
            return denyPrefix("missing.", destination);
        }

        @Override
        public Set<Object> getWriteACLs(ActiveMQDestination destination) {
            return denyPrefix("forbidden.", destination);
        }

        @Override
        public Set<Object> getReadACLs(ActiveMQDestination destination) {
            return null;
        }
    }

    public static void main(String[] arguments) throws Exception {
        File folder = new File(arguments[1]);
        BrokerService broker = new BrokerService();
        broker.setBrokerName("classic");
        broker.setUseJmx(false);
        // Advisories suspend a connection's flow control. It can stay off, and a full queue then accepts every send.
        broker.setAdvisorySupport(false);
        broker.setUseShutdownHook(true);
        broker.setSchedulerSupport(true);
        broker.setDataDirectoryFile(folder);
        broker.setSchedulerDirectoryFile(new File(folder, "scheduler"));

        KahaDBPersistenceAdapter store = new KahaDBPersistenceAdapter();
        store.setDirectory(new File(folder, "kahadb"));
        store.setJournalMaxFileLength(8 * 1024 * 1024);
        broker.setPersistenceAdapter(store);

        // Classic limits memory, not depth, and counts about 1 KiB for a small message. The default cursor would
        // page to disk instead of reaching the limit.
        PolicyEntry limited = new PolicyEntry();
        limited.setMemoryLimit(1024 * Long.parseLong(arguments[2]));
        limited.setPendingQueuePolicy(new VMPendingQueueMessageStoragePolicy());
        broker.setDestinationPolicy(new PolicyMap());
        broker.getDestinationPolicy().put(new ActiveMQQueue("full.>"), limited);
        broker.getSystemUsage().setSendFailIfNoSpace(true);

        SimpleAuthenticationPlugin authentication = new SimpleAuthenticationPlugin(List.of());
        authentication.setAnonymousAccessAllowed(true);
        broker.setPlugins(new BrokerPlugin[] {authentication, new AuthorizationPlugin(new Permissions())});

        broker.addConnector("amqp://127.0.0.1:" + arguments[0] + "?transport.transformer=jms&transport.tcpNoDelay=true");
        broker.start();
        broker.waitUntilStarted();
        System.out.println("broker ready");
        broker.waitUntilStopped();
    }
}
